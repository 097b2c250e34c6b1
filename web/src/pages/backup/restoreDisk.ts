import { get, post, type Storage, url } from "@/api";
import { t } from "@/lib/i18n";
import { guestLabel, guests } from "@/state";
import { openForm, storageOptions } from "@/ui";
import { BANDWIDTH, guestById, toKib } from "../guest/fields";
import { damageFields } from "./damage";
import type { Backup } from "./sources";

/** Add one disk of a VM's backup to an existing VM. `vmid` is the suggested one. */
export async function restoreDisk(storage: Storage, backup: Backup, vmid?: number) {
  const { volid: archive, vmid: original } = backup;
  const config = await get<string>(url`/nodes/${storage.node}/vzdump/extractconfig`, { volume: archive });
  const disks = [...config.matchAll(/^#qmdump#map:(\w+):/gm)].map(([, key]) => key);
  const vms = guests.value.filter(({ type, node }) => type === "qemu" && (storage.shared || node === storage.node));
  const suggested = vms.find((vm) => vm.vmid === (vmid ?? original));
  return openForm({
    title: t`Restore one disk`,
    submitLabel: t`Restore`,
    intro: t`The disk is added to the VM as an unused disk. Nothing is overwritten.`,
    initial: { disk: disks[0], vmid: suggested && String(suggested.vmid) },
    fields: [
      { name: "disk", label: t`Disk`, required: true, options: disks },
      {
        name: "vmid",
        label: t`Add to`,
        required: true,
        options: vms.map((vm) => ({ value: String(vm.vmid), label: guestLabel(vm) })),
      },
      {
        name: "storage",
        label: t`Storage`,
        required: true,
        dependsOn: ["vmid"],
        options: (values) => storageOptions(guestById(values.vmid)?.node ?? storage.node, "images"),
      },
      BANDWIDTH,
      ...damageFields(backup),
    ],
    request: ({ vmid: target, bwlimit, ...values }) =>
      post(url`/nodes/${guestById(target)?.node}/qemu/${target}/restore-disk`, {
        ...values,
        archive,
        bwlimit: toKib(bwlimit),
      }),
  });
}
