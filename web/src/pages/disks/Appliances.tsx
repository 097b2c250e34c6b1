import { get, post, type Result, type Storage, url, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { storagePath } from "@/state";
import { bridgeOptions, openForm, storageOptions, Table } from "@/ui";

interface Metadata {
  "create-args": Record<string, string | number>;
  disks: Record<string, { volid: string }>;
  net: Record<string, { model: string }>;
  notes: string[];
}

async function importAppliance(storage: Storage, volume: string) {
  const {
    "create-args": settings,
    disks,
    net,
    notes,
  } = await get<Metadata>(`${storagePath(storage)}/import-metadata`, { volume });
  openForm({
    title: t`Import ${volume}`,
    intro: notes.length > 0 && t`Note: ${notes.join("; ")}.`,
    submitLabel: t`Import`,
    initial: { ...settings, vmid: await get("/cluster/nextid") },
    fields: [
      { name: "vmid", label: "ID", type: "number", required: true, min: 100 },
      { name: "name", label: t`Name` },
      { name: "cores", label: t`Cores`, type: "number", min: 1 },
      { name: "memory", label: t`Memory (MiB)`, type: "number", min: 16 },
      { name: "target", label: t`Storage`, required: true, options: storageOptions(storage.node, "images") },
      {
        name: "bridge",
        label: t`Bridge`,
        required: true,
        options: () => bridgeOptions(storage.node),
        when: () => net.net0,
      },
    ],
    request: ({ target, bridge, ...values }) =>
      post(url`/nodes/${storage.node}/qemu`, {
        ...settings,
        ...Object.fromEntries(
          Object.entries(disks).map(([key, { volid }]) => [key, `${target}:0,import-from=${volid}`]),
        ),
        ...Object.fromEntries(Object.entries(net).map(([key, { model }]) => [key, `${model},bridge=${bridge}`])),
        ...(settings.bios === "ovmf" && { efidisk0: `${target}:1,efitype=4m` }),
        ...values,
      }),
  });
}

export default function Appliances({ storage }: { storage: Storage }) {
  const { data, error } = useApi<Result<"/nodes/{node}/storage/{storage}/content">>(`${storagePath(storage)}/content`, {
    content: "import",
  });
  return (
    <Table
      title={t`Appliances`}
      rowKey={({ volid }) => volid}
      empty={t`Upload an OVA file under Disk images to import it as a VM.`}
      query={{ data: data?.filter(({ format }) => format === "ova" || format === "ovf"), error }}
      columns={[
        { title: t`Volume`, value: "volid" },
        { title: t`Size`, value: "size", render: (row) => bytes(row.size) },
      ]}
      actions={({ volid }) => [{ label: t`Import`, run: () => importAppliance(storage, volid) }]}
    />
  );
}
