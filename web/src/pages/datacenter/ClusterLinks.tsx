import { Plus } from "lucide-preact";
import { del, put, type Row, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { needsRoot, noQuorum, onlineNodes } from "@/state";
import { Badge, Button, confirmAction, type Field, openForm, Status, Table } from "@/ui";

type Link = Row<"/cluster/config/links">;

const PATH = "/cluster/config/links";
const NUMBERS = [1, 2, 3, 4, 5, 6, 7];

/** Add a link or edit one. Link 0 has the nodes' main addresses, so only its priority can change. */
function editLink(number: number, rows: Link[]) {
  const current = rows.filter(({ link }) => link === number);
  const nodes = number ? rows.filter(({ link }) => link === 0).map(({ node }) => node) : [];
  const known = (name: string) => current.find(({ node }) => node === name)?.address;
  const fields: Field[] = [
    ...nodes.map((node) => ({ name: `node-${node}`, label: t`Address of ${node}`, required: !!known(node) })),
    { name: "priority", label: t`Priority`, type: "number", hint: t`The working link with the highest one is used.` },
  ];
  return openForm({
    title: current.length ? t`Edit link ${number}` : t`Add link ${number}`,
    intro: number ? t`Each address must already be configured on its node.` : undefined,
    fields,
    blocked: (values) =>
      !current.length &&
      !nodes.some((node) => values[`node-${node}`]) &&
      t`Enter the address of each node on this link.`,
    initial: {
      priority: current[0]?.priority ?? 0,
      ...Object.fromEntries(current.map(({ node, address }) => [`node-${node}`, address])),
    },
    request: (values) => {
      const changed = nodes.filter((node) => values[`node-${node}`] && values[`node-${node}`] !== known(node));
      const addresses = changed.map((node) => `${node}=${values[`node-${node}`]}`).join(",");
      return put(`${PATH}/${number}`, { priority: values.priority || 0, addresses: addresses || undefined });
    },
  });
}

export function ClusterLinks() {
  const query = useApi<Link[]>(PATH, undefined, { pollMs: 5000 });
  const rows = query.data ?? [];
  const free = NUMBERS.find((number) => rows.every(({ link }) => link !== number));
  const disabled = needsRoot() || noQuorum();
  // A link is only known to work when a peer answers on it.
  const isAlone = (link: number, node: string) =>
    onlineNodes.value.includes(node) && !rows.some((row) => row.link === link && row.state === "up");
  const remove = (label: string, title: string, link: number, nodes?: string) => ({
    label,
    disabled: disabled || (link === 0 && t`Link 0 cannot be removed`),
    danger: true,
    run: () => confirmAction(title, t`Cluster traffic uses the remaining links.`, del(`${PATH}/${link}`, { nodes })),
  });
  return (
    <Table
      title={t`Links`}
      query={query}
      rowKey={({ link, node }) => `${link}/${node}`}
      toolbar={
        <Button
          label={t`Add link`}
          icon={Plus}
          disabled={disabled || (!free && t`All eight links are in use`)}
          run={() => editLink(free ?? 1, rows)}
        />
      }
      actions={({ link, node }) => [
        { label: t`Edit`, disabled, run: () => editLink(link, rows) },
        remove(t`Remove from link`, t`Remove ${node} from link ${link}`, link, node),
        remove(t`Remove link`, t`Remove link ${link}`, link),
      ]}
      columns={[
        { title: t`Link`, value: "link" },
        { title: t`Node`, value: "node" },
        { title: t`Address`, value: "address" },
        { title: t`Priority`, value: "priority", secondary: true },
        {
          title: t`Status`,
          value: "state",
          render: ({ link, node, state, active }) => (
            <span class="inline">
              {state === "down" && isAlone(link, node) ? (
                <Badge tone="warning">{t`No peer reachable`}</Badge>
              ) : (
                state !== "unknown" && <Status value={state === "up" ? "online" : "offline"} />
              )}
              {active === 1 && <Badge tone="info">{t`In use`}</Badge>}
            </span>
          ),
        },
      ]}
    />
  );
}
