import { useState } from "preact/hooks";
import { del, get, post, put, type Result, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
import { c, t } from "@/lib/i18n";
import Firewall from "@/pages/firewall/Firewall";
import { needs } from "@/state";
import { Button, CrudTable, confirmAction, openForm, Table, type Values } from "@/ui";
import { SUBNET_FIELDS, VNET_FIELDS, ZONE_FIELDS } from "./fields";

const BASE = "/cluster/sdn";
type Item = Values & { state?: string; pending?: Values };

/** Return a setting as it will be after the next apply. */
function planned(row: Item, key: string) {
  const value = row.pending?.[key] ?? row[key];
  return value === "deleted" ? undefined : value;
}
const column = (title: string, key: string, secondary = false) => ({
  title,
  secondary,
  value: (row: Item) => planned(row, key),
});
const STATE = { title: t`State`, value: (row: Item) => (row.state ? t`${row.state}, not applied` : t`applied`) };
const ranges = (value: unknown) =>
  ((value ?? []) as Values[]).map((range) => `${range["start-address"]}-${range["end-address"]}`);

export default function Sdn() {
  const [chosen, choose] = useState("");
  const [filtered, showFirewall] = useState<{ name: string; zone: string }>();
  const rows = useApi<{ vnet: string; zone: string }[]>(`${BASE}/vnets`).data ?? [];
  const vnets = rows.map((row) => row.vnet);
  const vnet = vnets.includes(chosen) ? chosen : vnets[0];
  const subnets = BASE + url`/vnets/${vnet ?? ""}/subnets`;
  const status = useApi<Result<"/cluster/sdn/status">>(`${BASE}/status`, undefined, { pollMs: 15_000 });
  const addresses = useApi<Result<"/cluster/sdn/ipams/{ipam}/status">>(`${BASE}/ipams/pve/status`);
  const disabled = needs("/sdn", "SDN.Allocate");
  const shared = {
    disabled,
    params: { pending: 1 },
    locked: (row: Item) => row.state === "deleted" && t`Its removal is pending.`,
    removal: () => t`It is removed from all nodes when you apply the changes.`,
  };
  const apply = () =>
    confirmAction(t`Apply SDN changes`, t`Traffic on changed vnets is briefly interrupted.`, put(BASE), t`Apply`);
  const revert = () =>
    confirmAction(
      t`Revert SDN changes`,
      t`Changes that are not applied will be lost.`,
      post(`${BASE}/rollback`),
      t`Revert`,
    );
  const unlock = () =>
    confirmAction(
      t`Release the SDN lock`,
      t`Do this only if the program that locked the configuration has failed. Its pending changes stay.`,
      del(`${BASE}/lock`, { force: 1 }),
      t`Release`,
    );
  const reserve = () =>
    openForm({
      title: t`Reserve an address`,
      submitLabel: t`Reserve`,
      fields: [
        { name: "vnet", label: t`Vnet`, required: true, options: vnets, default: vnet },
        { name: "ip", label: t`Address`, required: true },
        { name: "mac", label: t`MAC address`, hint: t`Leave it empty to keep the address from all guests.` },
      ],
      request: ({ vnet, ...values }) =>
        post(BASE + url`/vnets/${vnet}/ips`, { ...values, zone: rows.find((row) => row.vnet === vnet)?.zone }),
    });
  async function loadSubnet(row: Item) {
    const values = await get<Values>(subnets + url`/${row.subnet}`);
    return { ...values, "dhcp-range": ranges(values["dhcp-range"]) };
  }
  return (
    <>
      <Table
        title={t`Status`}
        query={status}
        empty={t`Add a zone and a vnet, then apply the changes.`}
        toolbar={
          <>
            <Button label={t`Release lock`} disabled={disabled} run={unlock} />
            <Button label={t`Revert`} disabled={disabled} run={revert} />
            <Button label={t`Apply changes`} primary disabled={disabled} run={apply} />
          </>
        }
        columns={[
          { title: t`Node`, value: "node" },
          { title: t`Vnet`, value: "vnet" },
          { title: t`Status`, value: (row) => row.statusmsg || row.status, wrap: true },
        ]}
      />
      <CrudTable<Item>
        {...shared}
        title={t`Zones`}
        path={`${BASE}/zones`}
        idKey="zone"
        noun={c("item").t`zone`}
        fields={ZONE_FIELDS}
        columns={[
          column(t`Name`, "zone"),
          column(t`Type`, "type"),
          column(t`Nodes`, "nodes", true),
          column("DHCP", "dhcp", true),
          STATE,
        ]}
      />
      <CrudTable<Item>
        {...shared}
        title={t`Vnets`}
        referredAs="bridge"
        path={`${BASE}/vnets`}
        idKey="vnet"
        noun={c("item").t`vnet`}
        fields={VNET_FIELDS}
        actions={(row) => [
          { label: t`Show subnets`, run: () => choose(String(row.vnet)) },
          {
            label: t`Show firewall`,
            run: () => showFirewall({ name: String(row.vnet), zone: String(planned(row, "zone")) }),
          },
        ]}
        columns={[
          column(t`Name`, "vnet"),
          column(t`Zone`, "zone"),
          column(t`Tag`, "tag", true),
          column(t`Description`, "alias", true),
          STATE,
        ]}
      />
      {filtered && vnets.includes(filtered.name) && (
        <>
          <h2>{t`Firewall of ${filtered.name}`}</h2>
          <Firewall key={filtered.name} vnet={filtered} />
        </>
      )}
      {vnet && (
        <CrudTable<Item>
          {...shared}
          key={vnet}
          title={t`Subnets of ${vnet}`}
          path={subnets}
          idKey="subnet"
          noun={c("item").t`subnet`}
          fields={SUBNET_FIELDS}
          load={loadSubnet}
          columns={[
            column(t`Subnet`, "cidr"),
            column(t`Gateway`, "gateway", true),
            { title: t`Source NAT`, value: (row) => yesNo(planned(row, "snat")), secondary: true },
            { title: t`DHCP ranges`, value: (row) => ranges(planned(row, "dhcp-range")).join(", "), secondary: true },
            STATE,
          ]}
        />
      )}
      <Table
        title={t`Addresses`}
        rowKey={({ vnet, ip }) => `${vnet} ${ip}`}
        query={addresses}
        empty={t`No address has been assigned.`}
        toolbar={
          <Button label={t`Reserve address`} disabled={disabled || (!vnet && t`Add a vnet first`)} run={reserve} />
        }
        columns={[
          { title: t`Address`, value: "ip" },
          { title: t`Vnet`, value: "vnet" },
          { title: t`Guest`, value: "vmid" },
          { title: t`MAC address`, value: "mac", secondary: true },
        ]}
        actions={({ vnet, zone, ip }) => [
          {
            label: t`Release`,
            disabled,
            danger: true,
            run: () =>
              confirmAction(
                t`Release ${ip}`,
                t`Another guest may get this address.`,
                del(BASE + url`/vnets/${vnet}/ips`, { zone, ip }),
                t`Release`,
              ),
          },
        ]}
      />
    </>
  );
}
