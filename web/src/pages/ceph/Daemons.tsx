import { Plus } from "lucide-preact";
import { del, post } from "@/api";
import { t } from "@/lib/i18n";
import { type Action, Badge, Button, openForm, runRequest, Table } from "@/ui";
import { cannotChange, cephPath, force, nodeField, nodeFor, useCeph } from "./shared";

interface Daemon {
  name: string;
  state: string;
  host?: string;
  ceph_version_short?: string;
}

/** Return the actions that start, restart and stop a daemon such as `osd.3`. */
export function powerActions(node: string | undefined, service: string, isRunning: boolean): Action[] {
  const disabled = cannotChange() ?? (nodeFor(node) !== node && t`Its node is offline`);
  if (!isRunning) {
    return [{ label: t`Start`, disabled, run: () => runRequest(post(cephPath(node, "start"), { service })) }];
  }
  return Object.entries({ restart: t`Restart`, stop: t`Stop` }).map(([verb, label]) => ({
    label,
    disabled,
    run: () =>
      openForm({
        title: t`${label} ${service} on ${node}`,
        intro: t`Ceph is asked first whether guests can do without it.`,
        submitLabel: label,
        fields: [force()],
        request: (values) => post(cephPath(node, verb), { service, ...values }),
      }),
  }));
}

export function Daemons({ kind, title }: { kind: "mon" | "mgr" | "mds"; title: string }) {
  const add = () =>
    openForm({
      title,
      submitLabel: t`Create`,
      fields: [nodeField()],
      request: ({ node }) => post(cephPath(node, `${kind}/${node}`)),
    });
  const destroy = ({ name, host }: Daemon) =>
    openForm({
      title: t`Destroy ${`${kind}.${name}`}`,
      intro: t`Ceph is asked first whether guests can do without it.`,
      submitLabel: t`Destroy`,
      danger: true,
      fields: [force()],
      request: (values) => del(cephPath(nodeFor(host), `${kind}/${name}`), values),
    });
  return (
    <Table
      title={title}
      query={useCeph<Daemon[]>(kind)}
      rowKey={({ name }) => name}
      toolbar={<Button label={t`Create`} icon={Plus} disabled={cannotChange()} run={add} />}
      columns={[
        { title: t`Name`, value: "name" },
        { title: t`Node`, value: "host", secondary: true },
        {
          title: t`State`,
          value: "state",
          render: ({ state }) => <Badge tone={state === "stopped" ? "error" : "ok"}>{state}</Badge>,
        },
        { title: t`Version`, value: "ceph_version_short", secondary: true },
      ]}
      actions={(one) => [
        ...powerActions(one.host, `${kind}.${one.name}`, one.state !== "stopped"),
        { label: t`Destroy`, danger: true, disabled: cannotChange(), run: () => destroy(one) },
      ]}
    />
  );
}
