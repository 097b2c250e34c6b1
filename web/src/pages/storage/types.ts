/** The storage types and content types. */

import { useApi } from "@/api";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import type { OptionDefinition } from "@/ui";

export const CONTENT: Record<string, string> = {
  images: t`VM disks`,
  rootdir: t`Container disks`,
  iso: t`ISO images`,
  vztmpl: t`Container templates`,
  backup: t`Backups`,
  snippets: t`Snippets`,
  import: t`Images to import`,
};
export const contentText = (content: unknown) =>
  splitList(content)
    .map((type) => CONTENT[type] ?? type)
    .join(", ");

export interface StorageType {
  type: string;
  label: string;
  options: OptionDefinition[];
}

export const useStorageTypes = () => useApi<StorageType[]>("/cluster/storage-types", {}, { live: false }).data ?? [];
export const typeLabel = (types: StorageType[], type: string) => types.find((one) => one.type === type)?.label ?? type;
