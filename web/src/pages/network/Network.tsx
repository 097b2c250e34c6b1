import { del, get, post, put, type Result, type Row, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
import { needs } from "@/state";
import { Button, Card, CrudTable, confirmAction, Facts, Loaded, Notice, openForm, type Values } from "@/ui";
import { DNS_FIELDS, interfaceFields } from "./fields";

const ROLLBACK_SECONDS = 60;

export default function Network({ node }: { node: string }) {
  const base = url`/nodes/${node}`;
  const path = `${base}/network`;
  const query = useApi<Result<"/nodes/{node}/network-status">>(`${path}-status`, undefined, { pollMs: 5000 });
  const denied = needs(`/nodes/${node}`, "Sys.Modify");
  const unconfirmed = query.data?.phase === "unconfirmed";
  const disabled = unconfirmed || query.data?.phase === "applying" ? "Keep or revert the last change first." : denied;
  const apply = () =>
    confirmAction(
      "Apply network changes",
      `They are rolled back unless you keep them within ${ROLLBACK_SECONDS} seconds.`,
      put(path, { rollback: ROLLBACK_SECONDS }),
      "Apply",
    );
  const revert = () => confirmAction("Revert network changes", "The changes will be lost.", del(path), "Revert");
  const bridge = (iface: string) =>
    openForm({
      title: `Move ${iface} to a bridge`,
      intro: "The new bridge takes over the addresses and routes, and guests can connect to it.",
      fields: [{ name: "bridge", label: "Bridge", default: "vmbr0", required: true }],
      request: (values) => post(path + url`/${iface}/bridge`, values),
    });
  return (
    <>
      <Loaded query={query}>
        {({ messages, changes, phase }) => (
          <>
            {/* The banner reports a failure, and offers to keep or revert an unconfirmed change. */}
            {phase !== "failed" &&
              messages.map((message) => (
                <Notice key={message} tone="warning">
                  {message}
                </Notice>
              ))}
            {changes && (
              <Card
                title={unconfirmed ? "Unconfirmed changes" : "Pending changes"}
                toolbar={
                  !unconfirmed && (
                    <>
                      <Button label="Revert" disabled={disabled} run={revert} />
                      <Button label="Apply changes" primary disabled={disabled} run={apply} />
                    </>
                  )
                }
              >
                <pre class="log">{changes}</pre>
              </Card>
            )}
          </>
        )}
      </Loaded>
      <CrudTable<Row<"/nodes/{node}/network">>
        title="Interfaces"
        path={path}
        idKey="iface"
        noun="interface"
        fields={(row) => interfaceFields(path, row)}
        disabled={disabled}
        locked={(row) => row.locked}
        referredAs="bridge"
        removal={() => "Its configuration is removed when you apply the changes."}
        actions={(row) =>
          row.cidr && row.type !== "bridge"
            ? [{ label: "Move to a bridge", disabled: disabled || row.locked, run: () => bridge(row.iface) }]
            : []
        }
        columns={[
          { title: "Name", value: "iface" },
          { title: "Type", value: (row) => (row.bridge_vlan_aware ? "VLAN-aware bridge" : row.type) },
          { title: "Active", value: (row) => yesNo(row.active), secondary: true },
          { title: "Ports", value: (row) => row.bridge_ports ?? row.slaves, secondary: true },
          { title: "Addresses", value: (row) => [row.cidr, row.cidr6].filter(Boolean).join(", "), wrap: true },
          { title: "Gateway", value: (row) => row.gateway ?? row.gateway6, secondary: true },
          { title: "Comment", value: (row) => row.locked ?? row.comments, secondary: true, wrap: true },
        ]}
      />
      <NameResolution base={base} disabled={denied} />
    </>
  );
}

function NameResolution({ base, disabled }: { base: string; disabled?: string }) {
  const query = useApi<Record<string, string>>(`${base}/dns`);
  const editDns = () =>
    openForm({
      title: "Edit DNS",
      fields: DNS_FIELDS,
      load: () => get<Values>(`${base}/dns`),
      request: (values) => put(`${base}/dns`, values),
    });
  const editHosts = () =>
    openForm({
      title: "Edit hosts file",
      fields: [{ name: "data", label: "/etc/hosts", type: "textarea", required: true, wide: true }],
      load: () => get<Values>(`${base}/hosts`),
      request: (values, { digest }) => post(`${base}/hosts`, { ...values, digest }),
    });
  return (
    <Card
      title="DNS"
      toolbar={
        <>
          <Button label="Edit hosts file" disabled={disabled} run={editHosts} />
          <Button label="Edit DNS" disabled={disabled} run={editDns} />
        </>
      }
    >
      <Loaded query={query}>
        {(dns) => <Facts items={Object.fromEntries(DNS_FIELDS.map(({ name, label }) => [label, dns[name]]))} />}
      </Loaded>
    </Card>
  );
}
