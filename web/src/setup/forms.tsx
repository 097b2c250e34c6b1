/** The dialogs that create or join a cluster. */

import { type ApiRequest, post, type Result } from "@/api";
import { shellCommand } from "@/lib/cli";
import { t } from "@/lib/i18n";
import { type Field, openForm, type Values } from "@/ui";

export type Host = Result<"/cluster/config/setup/host">;
type Submit = (request: ApiRequest) => Promise<unknown>;

const EXTRA_LINKS = [1, 2, 3, 4, 5, 6, 7];

const addressOptions = ({ addresses }: Host) =>
  addresses.map(({ address, iface, dynamic }) => ({
    value: address,
    label: address,
    detail: dynamic ? t`${iface}, may change` : iface,
  }));

function linkFields(host: Host): Field[] {
  return EXTRA_LINKS.map((number) => ({
    name: `link${number}`,
    label: t`Address on link ${number}`,
    options: addressOptions(host),
    placeholder: t`None`,
    hint: number === 1 ? t`A second network keeps the cluster running when the first fails.` : undefined,
    advanced: number > 1,
    when: () => host.addresses.length > 1,
  }));
}

function flags(values: Values): string[] {
  return [
    ...(values.link0 ? ["--address", String(values.link0)] : []),
    ...EXTRA_LINKS.flatMap((number) => {
      const address = values[`link${number}`];
      return address ? ["--link", `${number}=${address}`] : [];
    }),
  ];
}

/** Reduce the address of a member's web UI, which people tend to paste, to its host. */
function peerOf(value: unknown): string {
  const text = String(value ?? "").trim();
  return text.match(/^https?:\/\/(\[[^\]]+\]|[^:/]+)/)?.[1] ?? text.replace(/^([^:]+|\[.+\]):8006$/, "$1");
}

export function createCluster(host: Host, submit: Submit) {
  const used = host.addresses.find(({ address }) => [address, `[${address}]`].includes(location.hostname));
  return openForm({
    title: t`Create a cluster`,
    submitLabel: t`Create`,
    intro: t`This node, ${host.name}, becomes the first member. One node is enough to run guests.`,
    fields: [
      {
        name: "clustername",
        label: t`Cluster name`,
        required: true,
        hint: t`Up to 15 letters, digits and hyphens. It cannot be changed later.`,
      },
      {
        name: "link0",
        label: t`Address of this node`,
        required: true,
        options: addressOptions(host),
        default: used?.address,
        hint: t`Other nodes connect to it, so it must not change.`,
      },
      ...linkFields(host),
    ],
    done: false,
    submit: (values) => submit(post("/cluster/config", values)),
    cli: (values) => shellCommand("kvorum", "cluster", "init", values.clustername ?? "NAME", ...flags(values)),
  });
}

export function joinCluster(host: Host, submit: Submit) {
  return openForm({
    title: t`Join a cluster`,
    submitLabel: t`Join`,
    intro: t`On any member, open Datacenter > Cluster > Add node. It shows the address and the token to paste here.`,
    fields: [
      { name: "hostname", label: t`Address of a member`, required: true },
      { name: "token", label: t`Join token`, required: true, placeholder: "kv1.…" },
      { name: "nodename", label: t`Name of this node`, default: host.name, hint: t`It must be unique in the cluster.` },
      {
        name: "link0",
        label: t`Address of this node`,
        options: addressOptions(host),
        placeholder: t`The one that reaches the member`,
        hint: t`Other nodes connect to it, so it must not change.`,
      },
      {
        name: "witness",
        label: t`Join as a witness`,
        type: "checkbox",
        wide: true,
        hint: t`A witness gives two nodes a third vote, and runs no guests.`,
      },
      {
        name: "force",
        label: t`Join although guests are running`,
        type: "checkbox",
        wide: true,
        when: () => host.guests.length,
      },
      ...linkFields(host),
    ],
    done: false,
    submit: (values) => submit(post("/cluster/config/join", { ...values, hostname: peerOf(values.hostname) })),
    cli: (values) =>
      shellCommand(
        ...["kvorum", "cluster", "join", peerOf(values.hostname) || "ADDRESS", "-", ...flags(values)],
        ...(values.nodename && values.nodename !== host.name ? ["--name", values.nodename] : []),
        ...(values.witness ? ["--witness"] : []),
      ),
  });
}
