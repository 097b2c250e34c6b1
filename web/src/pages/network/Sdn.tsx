import { useState } from "preact/hooks";
import { del, get, post, put, type Result, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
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
const STATE = { title: "State", value: (row: Item) => (row.state ? `${row.state}, not applied` : "applied") };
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
    locked: (row: Item) => row.state === "deleted" && "Its removal is pending.",
    removal: () => "It is removed from all nodes when you apply the changes.",
  };
  const apply = () =>
    confirmAction("Apply SDN changes", "Traffic on changed vnets is briefly interrupted.", put(BASE), "Apply");
  const revert = () =>
    confirmAction(
      "Revert SDN changes",
      "Changes that are not applied will be lost.",
      post(`${BASE}/rollback`),
      "Revert",
    );
  const unlock = () =>
    confirmAction(
      "Release the SDN lock",
      "Do this only if the program that locked the configuration has failed. Its pending changes stay.",
      del(`${BASE}/lock`, { force: 1 }),
      "Release",
    );
  const reserve = () =>
    openForm({
      title: "Reserve an address",
      submitLabel: "Reserve",
      fields: [
        { name: "vnet", label: "Vnet", required: true, options: vnets, default: vnet },
        { name: "ip", label: "Address", required: true },
        { name: "mac", label: "MAC address", hint: "Leave it empty to keep the address from all guests." },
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
        title="Status"
        query={status}
        empty="Add a zone and a vnet, then apply the changes."
        toolbar={
          <>
            <Button label="Release lock" disabled={disabled} run={unlock} />
            <Button label="Revert" disabled={disabled} run={revert} />
            <Button label="Apply changes" primary disabled={disabled} run={apply} />
          </>
        }
        columns={[
          { title: "Node", value: "node" },
          { title: "Vnet", value: "vnet" },
          { title: "Status", value: (row) => row.statusmsg || row.status, wrap: true },
        ]}
      />
      <CrudTable<Item>
        {...shared}
        title="Zones"
        path={`${BASE}/zones`}
        idKey="zone"
        noun="zone"
        fields={ZONE_FIELDS}
        columns={[
          column("Name", "zone"),
          column("Type", "type"),
          column("Nodes", "nodes", true),
          column("DHCP", "dhcp", true),
          STATE,
        ]}
      />
      <CrudTable<Item>
        {...shared}
        title="Vnets"
        referredAs="bridge"
        path={`${BASE}/vnets`}
        idKey="vnet"
        noun="vnet"
        fields={VNET_FIELDS}
        actions={(row) => [
          { label: "Show subnets", run: () => choose(String(row.vnet)) },
          {
            label: "Show firewall",
            run: () => showFirewall({ name: String(row.vnet), zone: String(planned(row, "zone")) }),
          },
        ]}
        columns={[
          column("Name", "vnet"),
          column("Zone", "zone"),
          column("Tag", "tag", true),
          column("Description", "alias", true),
          STATE,
        ]}
      />
      {filtered && vnets.includes(filtered.name) && (
        <>
          <h2>Firewall of {filtered.name}</h2>
          <Firewall key={filtered.name} vnet={filtered} />
        </>
      )}
      {vnet && (
        <CrudTable<Item>
          {...shared}
          key={vnet}
          title={`Subnets of ${vnet}`}
          path={subnets}
          idKey="subnet"
          noun="subnet"
          fields={SUBNET_FIELDS}
          load={loadSubnet}
          columns={[
            column("Subnet", "cidr"),
            column("Gateway", "gateway", true),
            { title: "Source NAT", value: (row) => yesNo(planned(row, "snat")), secondary: true },
            { title: "DHCP ranges", value: (row) => ranges(planned(row, "dhcp-range")).join(", "), secondary: true },
            STATE,
          ]}
        />
      )}
      <Table
        title="Addresses"
        rowKey={({ vnet, ip }) => `${vnet} ${ip}`}
        query={addresses}
        empty="No address has been assigned."
        toolbar={<Button label="Reserve address" disabled={disabled || (!vnet && "Add a vnet first")} run={reserve} />}
        columns={[
          { title: "Address", value: "ip" },
          { title: "Vnet", value: "vnet" },
          { title: "Guest", value: "vmid" },
          { title: "MAC address", value: "mac", secondary: true },
        ]}
        actions={({ vnet, zone, ip }) => [
          {
            label: "Release",
            disabled,
            danger: true,
            run: () =>
              confirmAction(
                `Release ${ip}`,
                "Another guest may get this address.",
                del(BASE + url`/vnets/${vnet}/ips`, { zone, ip }),
                "Release",
              ),
          },
        ]}
      />
    </>
  );
}
