/** The wizard fields that choose an installation medium and the disks of a new VM. */

import { get, type Result, type Storage, useQuery } from "@/api";
import { someOf, splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { can, storagePath, storages } from "@/state";
import { Button, type Field, Menu, storagesFor, type Values, volumeOptions } from "@/ui";
import { freeKey } from "./config";
import { importField, newDisk, newDiskFields } from "./diskFields";

type Setter = (name: string, value: unknown) => void;
type Volumes = Result<"/nodes/{node}/storage/{storage}/content">;

const MAX_DISKS = 8;
const MAX_NAMES = 3;

/** List the files that only other nodes have, by node. */
async function filesElsewhere(node: unknown, content: string): Promise<[string, string[]][]> {
  const list = async (storage: Storage) => {
    const volumes = await get<Volumes>(`${storagePath(storage)}/content`, { content }).catch(() => []);
    return volumes.map(({ volid }) => ({ node: storage.node, name: volid.replace(/.*\//, "") }));
  };
  const own = storagesFor(node, content);
  const others = storages.value.filter(
    (entry) =>
      entry.node !== node &&
      entry.status === "available" &&
      splitList(entry.content).includes(content) &&
      !(entry.shared && own.some(({ storage }) => storage === entry.storage)),
  );
  const [here, there] = await Promise.all(
    [own, others].map(async (some) => (await Promise.all(some.map(list))).flat()),
  );
  const seen = new Set(here.map(({ name }) => name));
  const byNode = new Map<string, string[]>();
  for (const file of there) {
    if (!seen.has(file.name)) byNode.set(file.node, [...(byNode.get(file.node) ?? []), file.name]);
    seen.add(file.name);
  }
  return [...byNode];
}

/** Says which other nodes have files, and offers to put one on this node. */
function MediumNote({ name, content, node, set }: { name: string; content: string; node: unknown; set: Setter }) {
  const elsewhere = useQuery(`${node}`, () => filesElsewhere(node, content), { live: false }).data ?? [];
  const targets = storagesFor(node, content).filter(({ storage }) =>
    can(`/storage/${storage}`, "Datastore.AllocateTemplate"),
  );
  const actions = targets.flatMap((storage) =>
    (["upload", "downloadUrl"] as const).map((dialog) => ({
      label: dialog === "upload" ? t`Upload to ${storage.storage}` : t`Download from a URL to ${storage.storage}`,
      run: async () => (await import("../storage/transfers"))[dialog](storage, content, (volid) => set(name, volid)),
    })),
  );
  return (
    <>
      {elsewhere.map(([other, files]) => (
        <div key={other}>
          {t`${other} has ${someOf(files, MAX_NAMES)}.`}{" "}
          <button type="button" class="link" onClick={() => set("node", other)}>{t`Create on ${other}`}</button>
        </div>
      ))}
      {actions.length > 0 && <Menu label={t`Add a file to ${node}`} actions={actions} />}
    </>
  );
}

/** A select for an ISO image or a template on the chosen node. */
export const mediumField = (name: string, label: string, content: string): Field => ({
  name,
  label,
  wide: true,
  live: true,
  dependsOn: ["node"],
  options: ({ node }) => volumeOptions(node, content),
  note: ({ node }, set) => <MediumNote name={name} content={content} node={node} set={set} />,
});

const DISKS = Array.from({ length: MAX_DISKS }, (_, index) => `disk${index}`);

/** Return the values of one disk under the names that `newDiskFields` gives them. */
function diskValues(values: Values, disk: string): Values {
  const own = Object.entries(values).filter(([name]) => name.startsWith(`${disk}.`));
  return Object.fromEntries(own.map(([name, value]) => [name.slice(disk.length + 1), value]));
}

/** Return the config key and the value of each disk in the form. */
export function plannedDisks(values: Values): { disk: string; key: string; value: string }[] {
  // ide2 is the CD drive.
  const taken: Values = { ide2: true };
  return DISKS.flatMap((disk) => {
    const own = diskValues(values, disk);
    if (!(disk === DISKS[0] || values[`${disk}.added`]) || !(own.source || Number(own.size) > 0)) return [];
    const key = freeKey(taken, own.bus);
    taken[key] = true;
    return [{ disk, key, value: newDisk(own) }];
  });
}

function fieldsOfDisk(disk: string, index: number): Field[] {
  const isShown = (values: Values) => !index || values[`${disk}.added`];
  const source = { ...importField(), placeholder: t`None: create an empty disk`, advanced: index > 0 };
  const fields = [source, ...newDiskFields()].map(
    (field): Field => ({
      ...field,
      ...(field.name === "size" && (index ? { min: 0.001 } : { hint: t`0 creates no disk.` })),
      name: `${disk}.${field.name}`,
      label: index ? t`${field.label} of disk ${index + 1}` : field.label,
      when: (values) => isShown(values) && (!field.when || field.when(diskValues(values, disk))),
      override: (values) => ({ errorKey: plannedDisks(values).find((planned) => planned.disk === disk)?.key }),
    }),
  );
  const heading: Field = {
    name: `${disk}.added`,
    label: t`Disk ${index + 1}`,
    type: "heading",
    when: isShown,
    note: (_values, set) => <Button label={t`Remove disk ${index + 1}`} run={() => set(`${disk}.added`, undefined)} />,
  };
  return index ? [heading, ...fields] : fields;
}

function AddDisk({ values, set }: { values: Values; set: Setter }) {
  const next = DISKS.slice(1).find((disk) => !values[`${disk}.added`]);
  function add() {
    set(`${next}.added`, 1);
    set(`${next}.bus`, values["disk0.bus"]);
  }
  return <Button label={t`Add another disk`} disabled={!next && t`Add further disks on the Hardware page`} run={add} />;
}

export const DISK_FIELDS: Field[] = [
  ...DISKS.flatMap(fieldsOfDisk),
  { name: "more", label: "", type: "heading", note: (values, set) => <AddDisk values={values} set={set} /> },
];

export const isDiskField = (name: string) => /^disk\d\./.test(name);
