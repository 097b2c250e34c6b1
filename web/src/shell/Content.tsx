import type { Resource } from "@/api";
import { ResourceProblems } from "@/components/Problems";
import { jt, t } from "@/lib/i18n";
import { GuestActions } from "@/pages/guest/GuestActions";
import { GuestNotices } from "@/pages/guest/GuestNotices";
import { NodeActions } from "@/pages/node/NodeActions";
import { guests, link, nodes, route, session, storages } from "@/state";
import { Badge, Empty, Tags } from "@/ui";
import { ResourceStatus } from "@/ui/ResourceStatus";
import { Frame } from "./Frame";

function NotFound({ what }: { what: string }) {
  return (
    <Empty>
      <p>{jt`${what} does not exist, or you have no permission to see it. ${<a href={link("datacenter")}>{t`Go to the datacenter`}</a>}`}</p>
    </Empty>
  );
}

function SummaryProblems({ resource }: { resource: Resource }) {
  const page = route.value[resource.storage ? 3 : 2] ?? "summary";
  return page === "summary" ? <ResourceProblems resource={resource} /> : null;
}

function GuestFrame({ vmid }: { vmid: string }) {
  const guest = guests.value.find((entry) => entry.vmid === Number(vmid));
  if (!guest) return <NotFound what={t`Guest ${vmid}`} />;
  return (
    <Frame
      scope="guest"
      ids={[vmid]}
      props={{ guest }}
      title={guest.name}
      actions={<GuestActions guest={guest} />}
      notice={
        <>
          <GuestNotices guest={guest} />
          <SummaryProblems resource={guest} />
        </>
      }
      subtitle={jt`${guest.type === "qemu" ? t`Virtual machine` : t`Container`} ${vmid} on ${<a href={link("node", guest.node)}>{guest.node}</a>}`}
      badges={
        <>
          <ResourceStatus resource={guest} />
          {guest.lock && (
            <Badge tone="warning">{guest.lock === "suspended" ? t`Hibernated` : t`Locked: ${guest.lock}`}</Badge>
          )}
          <Tags tags={guest.tags} />
        </>
      }
    />
  );
}

function NodeFrame({ name }: { name: string }) {
  const node = nodes.value.find((entry) => entry.node === name);
  if (!node) return <NotFound what={t`Node ${name}`} />;
  return (
    <Frame
      scope="node"
      ids={[name]}
      props={{ node: name }}
      title={name}
      subtitle={t`Node`}
      actions={<NodeActions node={name} />}
      badges={<ResourceStatus resource={node} />}
      notice={<SummaryProblems resource={node} />}
    />
  );
}

function StorageFrame({ node, name }: { node: string; name: string }) {
  const storage = storages.value.find((entry) => entry.node === node && entry.storage === name);
  if (!storage) return <NotFound what={t`Storage ${name}`} />;
  return (
    <Frame
      scope="storage"
      ids={[node, name]}
      props={{ storage }}
      title={name}
      subtitle={jt`Storage on ${<a href={link("node", node)}>{node}</a>}`}
      badges={<ResourceStatus resource={storage} />}
      notice={<SummaryProblems resource={storage} />}
    />
  );
}

/** The object that the current link selects. */
export function Content() {
  const [scope, id, name] = route.value;
  switch (scope) {
    case "guest":
      return <GuestFrame vmid={id} />;
    case "node":
      return <NodeFrame name={id} />;
    case "storage":
      return <StorageFrame node={id} name={name} />;
    case "pool":
      return <Frame scope="pool" ids={[id]} props={{ pool: id }} title={id} subtitle={t`Resource pool`} />;
    case "account":
      return <Frame scope="account" props={{}} title={t`My account`} subtitle={session.value?.user} />;
    default:
      return (
        <Frame scope="datacenter" props={{}} title={t`Datacenter`} subtitle={t`Cluster ${session.value?.cluster}`} />
      );
  }
}
