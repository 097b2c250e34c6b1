import { post, type Storage, url } from "@/api";
import { t } from "@/lib/i18n";
import { guests } from "@/state/cluster";
import { labelled, openForm } from "@/ui";

/** Restore a lost cluster's settings from a `vzdump-config-*` archive. Only root@pam may do so. */
export function restoreConfig({ node }: Storage, archive: string) {
  return openForm({
    title: t`Restore the cluster configuration`,
    submitLabel: t`Restore`,
    danger: true,
    intro: t`The files in ${archive} replace this cluster's and apply immediately. Make sure that the old cluster's nodes are off.`,
    fields: [
      {
        name: "automation",
        label: t`What to restore`,
        required: true,
        wide: true,
        options: labelled({ 0: t`Users, permissions, storages, firewall and other settings`, 1: t`HA and jobs` }),
        hint: t`Restore the settings first, then the guests, then HA and jobs.`,
      },
    ],
    blocked: ({ automation }) =>
      automation === "0" &&
      guests.value.length > 0 &&
      t`The settings can be restored only to a cluster without guests. Run kvorum cluster rebuild instead, which overwrites nothing.`,
    request: (values) => post(url`/nodes/${node}/vzdump/restore-config`, { archive, ...values }),
  });
}
