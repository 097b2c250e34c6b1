import { type Guest, get, post, url } from "@/api";
import { t } from "@/lib/i18n";
import { guestLabel } from "@/state";
import { openForm, storageOptions, type Values } from "@/ui";
import { backupFields, loadOptions, selectsGuests } from "./fields";

/** Load the node's defaults, so that the form's own do not override vzdump.conf. */
async function formDefaults(node: string): Promise<Values> {
  const found = await get<Values>(url`/nodes/${node}/vzdump/defaults`);
  return {
    mode: found.mode,
    compress: found.compress === "0" ? "zstd" : found.compress === "1" ? "lzo" : found.compress,
    "notes-template": found["notes-template"] ?? "{{guestname}}",
    protected: found.protected ?? 0,
  };
}

export async function backUp(guest: Guest) {
  return openForm({
    title: t`Back up ${guestLabel(guest)}`,
    submitLabel: t`Back up`,
    fields: backupFields((await loadOptions()).backup, true, {
      storage: { required: true, default: undefined, options: storageOptions(guest.node, "backup") },
      remove: { default: 0 },
    }).filter(({ name }) => !selectsGuests(name) && name !== "cluster-config"),
    load: () => formDefaults(guest.node),
    request: (values) => post(url`/nodes/${guest.node}/vzdump`, { ...values, vmid: guest.vmid }),
  });
}
