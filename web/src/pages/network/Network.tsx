import { del, get, post, put, type Result, type Row, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import { needs } from "@/state";
import {
  Button,
  Card,
  CrudTable,
  confirmAction,
  Facts,
  Loaded,
  Notice,
  openForm,
  Preformatted,
  type Values,
} from "@/ui";
import { DNS_FIELDS, interfaceFields } from "./fields";

const ROLLBACK_SECONDS = 60;

export default function Network({ node }: { node: string }) {
  const base = url`/nodes/${node}`;
  const path = `${base}/network`;
  const query = useApi<Result<"/nodes/{node}/network-status">>(`${path}-status`, undefined, { pollMs: 5000 });
  const denied = needs(`/nodes/${node}`, "Sys.Modify");
  const unconfirmed = query.data?.phase === "unconfirmed";
  const disabled = unconfirmed || query.data?.phase === "applying" ? t`Keep or revert the last change first.` : denied;
  const apply = () =>
    confirmAction(
      t`Apply network changes`,
      t`They are rolled back unless you keep them within ${ROLLBACK_SECONDS} seconds.`,
      put(path, { rollback: ROLLBACK_SECONDS }),
      t`Apply`,
    );
  const revert = () => confirmAction(t`Revert network changes`, t`The changes will be lost.`, del(path), t`Revert`);
  const bridge = (iface: string) =>
    openForm({
      title: t`Move ${iface} to a bridge`,
      intro: t`The new bridge takes over the addresses and routes, and guests can connect to it.`,
      fields: [{ name: "bridge", label: t`Bridge`, default: "vmbr0", required: true }],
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
                title={unconfirmed ? t`Unconfirmed changes` : t`Pending changes`}
                toolbar={
                  !unconfirmed && (
                    <>
                      <Button label={t`Revert`} disabled={disabled} run={revert} />
                      <Button label={t`Apply changes`} primary disabled={disabled} run={apply} />
                    </>
                  )
                }
              >
                <Preformatted>{changes}</Preformatted>
              </Card>
            )}
          </>
        )}
      </Loaded>
      <CrudTable<Row<"/nodes/{node}/network">>
        title={t`Interfaces`}
        path={path}
        idKey="iface"
        noun={c("item").t`interface`}
        fields={(row) => interfaceFields(path, row)}
        disabled={disabled}
        locked={(row) => row.locked}
        referredAs="bridge"
        removal={() => t`Its configuration is removed when you apply the changes.`}
        actions={(row) =>
          row.cidr && row.type !== "bridge"
            ? [{ label: t`Move to a bridge`, disabled: disabled || row.locked, run: () => bridge(row.iface) }]
            : []
        }
        columns={[
          { title: t`Name`, value: "iface" },
          { title: t`Type`, value: (row) => (row.bridge_vlan_aware ? t`VLAN-aware bridge` : row.type) },
          { title: t`Active`, value: (row) => yesNo(row.active), secondary: true },
          { title: t`Ports`, value: (row) => row.bridge_ports ?? row.slaves, secondary: true },
          { title: t`Addresses`, value: (row) => [row.cidr, row.cidr6].filter(Boolean).join(", "), wrap: true },
          { title: t`Gateway`, value: (row) => row.gateway ?? row.gateway6, secondary: true },
          { title: t`Comment`, value: (row) => row.locked ?? row.comments, secondary: true, wrap: true },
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
      title: t`Edit DNS`,
      fields: DNS_FIELDS,
      load: () => get<Values>(`${base}/dns`),
      request: (values) => put(`${base}/dns`, values),
    });
  const editHosts = () =>
    openForm({
      title: t`Edit hosts file`,
      fields: [{ name: "data", label: "/etc/hosts", type: "textarea", required: true, wide: true }],
      load: () => get<Values>(`${base}/hosts`),
      request: (values, { digest }) => post(`${base}/hosts`, { ...values, digest }),
    });
  return (
    <Card
      title="DNS"
      toolbar={
        <>
          <Button label={t`Edit hosts file`} disabled={disabled} run={editHosts} />
          <Button label={t`Edit DNS`} disabled={disabled} run={editDns} />
        </>
      }
    >
      <Loaded query={query}>
        {(dns) => <Facts items={Object.fromEntries(DNS_FIELDS.map(({ name, label }) => [label, dns[name]]))} />}
      </Loaded>
    </Card>
  );
}
