import { type Row, useApi } from "@/api";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";

/** Says whether and until when a guest's volume can be recovered if it is deleted now. */
export function Recovery({ volid }: { volid: string }) {
  const { data, error } = useApi<(Row<"/storage"> & { "trash-days"?: number })[]>("/storage");
  if (!data && !error) return <span aria-busy="true" />;
  const storage = data?.find(({ storage }) => volid.startsWith(`${storage}:`));
  if (!storage) return <strong>{t`Permanent, unless the storage has a trash.`}</strong>;
  const days = Number(storage["trash-days"] ?? 0);
  if (!days) return <strong>{t`Permanent: the storage has no trash.`}</strong>;
  const until = dateTime(Date.now() / 1000 + days * 86_400);
  return <strong>{t`Kept in the trash until ${until}, or until the storage needs the space.`}</strong>;
}
