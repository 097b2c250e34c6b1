import { del, type Result, type Storage, url, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { storagePath } from "@/state";
import { confirmAction, Table } from "@/ui";

export default function Orphans({ storage }: { storage: Storage }) {
  const path = storagePath(storage);
  const warning = t`Its data is lost unless the storage has a trash. If another cluster uses the same location, check that the disk is not in use there.`;
  return (
    <Table
      title={t`Orphaned disks`}
      rowKey={({ volid }) => volid}
      empty={t`Every disk belongs to a guest.`}
      query={useApi<Result<"/nodes/{node}/storage/{storage}/orphans">>(`${path}/orphans`)}
      columns={[
        { title: t`Volume`, value: "volid" },
        { title: t`Size`, value: "size", render: (row) => bytes(row.size) },
      ]}
      actions={({ volid }) => [
        {
          label: t`Delete`,
          danger: true,
          run: () => confirmAction(t`Delete ${volid}`, warning, del(path + url`/content/${volid}`)),
        },
      ]}
    />
  );
}
