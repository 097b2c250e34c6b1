/** Form fields that manual backups and jobs share. */

import { get } from "@/api";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { can, storages } from "@/state";
import { type Field, isChecked, labelled, type OptionDefinition, optionFields } from "@/ui";

export const OPTIONS_PATH = "/cluster/backup-info/options";
export type BackupOptions = Record<"backup" | "schedule" | "verify" | "copy", OptionDefinition[]>;
export const loadOptions = () => get<BackupOptions>(OPTIONS_PATH);
export const selectsGuests = (name: string) => ["vmid", "pool", "all", "exclude"].includes(name);

/** Return the names of the storages for backups, optionally of one type. */
export function backupStorages(type?: string) {
  const found = storages.value.filter(({ content }) => splitList(content).includes("backup"));
  return [...new Set(found.filter(({ plugintype }) => !type || plugintype === type).map(({ storage }) => storage))];
}

export function backupFields(options: OptionDefinition[], isNew: boolean, overrides: Record<string, Partial<Field>>) {
  const allowed = options.filter(({ privilege }) => privilege || can("/", "Sys.Modify"));
  // The node's vzdump.conf may replace the declared defaults.
  return optionFields(
    allowed.map((option) => (option.type === "boolean" ? option : { ...option, default: "" })),
    {
      compress: {
        default: isNew ? "zstd" : undefined,
        options: labelled({ zstd: "ZSTD", lzo: "LZO", gzip: "GZIP", 0: t`None` }),
        hint: undefined,
      },
      "notes-template": { default: isNew ? "{{guestname}}" : undefined },
      "restore-test-command": { when: (values) => isChecked(values["restore-test"]) },
      quiet: { when: () => false },
      ...overrides,
    },
  );
}
