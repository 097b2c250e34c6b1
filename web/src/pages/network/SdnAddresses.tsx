import { del, post, type Result, url, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { Button, confirmAction, openForm, Table } from "@/ui";
import { BASE, type Branch } from "./sdnTree";

/** The addresses that are assigned to guests or reserved. */
export function SdnAddresses({ vnets, disabled }: { vnets: Branch[]; disabled?: string }) {
  const addresses = useApi<Result<"/cluster/sdn/ipams/{ipam}/status">>(`${BASE}/ipams/pve/status`);
  const reserve = () =>
    openForm({
      title: t`Reserve an address`,
      submitLabel: t`Reserve`,
      fields: [
        {
          name: "vnet",
          label: t`Vnet`,
          required: true,
          options: vnets.map(({ name }) => name),
          default: vnets[0].name,
        },
        { name: "ip", label: t`Address`, required: true },
        { name: "mac", label: t`MAC address`, hint: t`Leave it empty to keep the address from all guests.` },
      ],
      request: ({ vnet, ...values }) =>
        post(BASE + url`/vnets/${vnet}/ips`, { ...values, zone: vnets.find(({ name }) => name === vnet)?.parent }),
    });
  return (
    <Table
      title={t`Addresses`}
      rowKey={({ vnet, ip }) => `${vnet} ${ip}`}
      query={addresses}
      empty={t`No address has been assigned.`}
      toolbar={<Button label={t`Reserve address`} disabled={disabled} run={reserve} />}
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
  );
}
