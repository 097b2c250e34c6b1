import { get, type Row, url } from "@/api";
import { c, t } from "@/lib/i18n";
import { formatProperties } from "@/lib/properties";
import { needs, onlineNodes } from "@/state";
import { CrudTable, type Field, type Option } from "@/ui";

type Kind = "pci" | "usb";
type HostDevice = Record<string, string>;

function deviceOption(kind: Kind, node: string, device: HostDevice): Option {
  const id =
    kind === "pci" ? `${device.vendor}:${device.device}`.replaceAll("0x", "") : `${device.vendid}:${device.prodid}`;
  return {
    value: formatProperties({ node, path: device.id, id }),
    label: `${node}: ${device.id ?? device.product} (${id})`,
  };
}

async function hostDevices(kind: Kind): Promise<Option[]> {
  const ofNode = async (node: string) =>
    (await get<HostDevice[]>(url`/nodes/${node}/hardware/${kind}`)).map((device) => deviceOption(kind, node, device));
  return (await Promise.all(onlineNodes.value.map(ofNode))).flat();
}

function MappingTable({ kind }: { kind: Kind }) {
  const noun = c("item").t`${kind.toUpperCase()} mapping`;
  const fields: Field[] = [
    { name: "id", label: t`Name`, required: true },
    { name: "description", label: t`Comment` },
    {
      name: "pick",
      label: t`Add a device`,
      placeholder: t`Select…`,
      wide: true,
      options: () => hostDevices(kind),
      onChange: ({ pick, map = [] }) => ({ pick: undefined, map: [map, pick].flat() }),
    },
    {
      name: "map",
      label: t`Devices`,
      type: "lines",
      required: true,
      hint: t`A guest that uses the mapping can start on every node listed here.`,
    },
  ];
  return (
    <CrudTable<Row<"/cluster/mapping/pci">>
      title={t`${kind.toUpperCase()} mappings`}
      noun={noun}
      path={`/cluster/mapping/${kind}`}
      idKey="id"
      fields={fields}
      disabled={needs(`/mapping/${kind}`, "Mapping.Modify")}
      referredAs={`${kind}-mapping`}
      removal={({ id }) => t`Guests that use ${id} can no longer start.`}
      columns={[
        { title: t`Name`, value: "id" },
        { title: t`Devices`, value: ({ map }) => map.join("\n"), wrap: true },
        { title: t`Comment`, value: "description", secondary: true, wrap: true },
      ]}
    />
  );
}

function DirectoryTable() {
  const fields: Field[] = [
    { name: "id", label: t`Name`, required: true, hint: t`A guest mounts the directory by this name.` },
    { name: "description", label: t`Comment` },
    {
      name: "map",
      label: t`Directories`,
      type: "lines",
      required: true,
      hint: t`One line for each node, such as node=n1,path=/srv/media`,
    },
  ];
  return (
    <CrudTable<Row<"/cluster/mapping/dir">>
      title={t`Directory mappings`}
      noun={c("item").t`directory mapping`}
      path="/cluster/mapping/dir"
      idKey="id"
      fields={fields}
      disabled={needs("/mapping/dir", "Mapping.Modify")}
      referredAs="dir-mapping"
      removal={({ id }) => t`Guests that use ${id} can no longer start.`}
      columns={[
        { title: t`Name`, value: "id" },
        { title: t`Directories`, value: ({ map }) => map.join("\n"), wrap: true },
        { title: t`Comment`, value: "description", secondary: true, wrap: true },
      ]}
    />
  );
}

export default function Mappings() {
  return (
    <>
      <MappingTable kind="pci" />
      <MappingTable kind="usb" />
      <DirectoryTable />
    </>
  );
}
