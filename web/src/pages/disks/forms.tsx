import { del, post, put, type Row, url } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { STORAGE_NAME } from "@/pages/storage/pickers";
import { type Field, labelled, openForm, type Values } from "@/ui";

export type Disk = Row<"/nodes/{node}/disks/list">;

// The fewest disks of each layout, and how many of a number of disks hold data.
const LAYOUTS: Record<string, [number, (count: number) => number]> = {
  single: [1, () => 1],
  mirror: [2, () => 1],
  raid10: [4, (count) => count / 2],
  raidz: [3, (count) => count - 1],
  raidz2: [4, (count) => count - 2],
  raidz3: [5, (count) => count - 3],
};

const describe = ({ devpath, size, model, serial }: Disk) =>
  `${devpath} (${[bytes(size), model, serial].filter(Boolean).join(", ")})`;

const choices = (disks: Disk[]) => disks.map((disk) => ({ value: disk.devpath, label: describe(disk) }));

const confirmation = (name: string): Field => ({
  name: "typed",
  label: t`Type ${name} to confirm`,
  required: true,
  validate: (value) => value !== name && t`Type ${name}.`,
});

function layoutProblem(level: string, count: number) {
  const [fewest = 1] = LAYOUTS[level] ?? [];
  if (level === "single") return count !== 1 && t`Select one disk, or another layout.`;
  if (count < fewest) return t`This layout needs at least ${fewest} disks.`;
  return level === "raid10" && count % 2 === 1 && t`This layout needs an even number of disks.`;
}

function zfsFields(unused: Disk[], first: string): Field[] {
  const when = ({ type }: Values) => type === "zfs";
  const selected = ({ devices }: Values) => unused.filter((disk) => String(devices).split(",").includes(disk.devpath));
  const problem = (values: Values) => layoutProblem(String(values.raidlevel), selected(values).length);

  function capacity(values: Values) {
    const sizes = selected(values).map((disk) => disk.size);
    const total = Math.min(...sizes) * (LAYOUTS[String(values.raidlevel)]?.[1](sizes.length) ?? 0);
    return problem(values) || t`Capacity: about ${bytes(total)}. Every disk counts as much as the smallest.`;
  }

  return [
    { name: "raidlevel", label: t`Layout`, options: Object.keys(LAYOUTS), default: "single", required: true, when },
    {
      name: "devices",
      label: t`Disks`,
      type: "multiselect",
      options: choices(unused),
      default: first,
      required: true,
      wide: true,
      validate: (_value, values) => problem(values),
      note: (values) => <p class="muted">{capacity(values)}</p>,
      when,
    },
    {
      name: "compression",
      label: t`Compression`,
      options: ["on", "off", "lz4", "zstd", "gzip", "lzjb", "zle"],
      default: "on",
      when,
    },
    {
      name: "ashift",
      label: "ashift",
      type: "number",
      min: 9,
      max: 16,
      default: 12,
      hint: t`The sector size as a power of two: 12 is 4 KiB. It cannot be changed later.`,
      when,
    },
  ];
}

export function createStorage(node: string, { devpath }: Disk, unused: Disk[]) {
  const types = { lvmthin: "LVM-thin", lvm: "LVM", directory: t`Directory`, zfs: "ZFS" };
  openForm({
    title: t`Create a storage on ${devpath}`,
    intro: t`The disk is formatted. A disk that holds data is refused.`,
    submitLabel: t`Create`,
    fields: [
      { name: "name", label: t`Name`, required: true, ...STORAGE_NAME },
      { name: "type", label: t`Type`, options: labelled(types), default: "lvmthin", required: true },
      {
        name: "filesystem",
        label: t`File system`,
        options: ["ext4", "xfs"],
        default: "ext4",
        when: ({ type }) => type === "directory",
      },
      ...zfsFields(unused, devpath),
    ],
    request: ({ type, ...values }) =>
      post(url`/nodes/${node}/disks/${String(type)}`, {
        ...values,
        ...(type !== "zfs" && { device: devpath }),
        add_storage: 1,
      }),
  });
}

export function wipeDisk(node: string, disk: Disk) {
  openForm({
    title: t`Wipe ${disk.devpath}`,
    intro: t`All data on ${describe(disk)} will be lost. A disk that is in use is refused.`,
    submitLabel: t`Wipe`,
    danger: true,
    fields: [confirmation(disk.devpath)],
    request: () => put(url`/nodes/${node}/disks/wipedisk`, { disk: disk.devpath }),
  });
}

/** Replace `old`, or else the failed disk, in a ZFS pool or else the system mirror. */
export function replaceDisk(node: string, disks: Disk[], { old, pool }: { old?: string; pool?: string }) {
  const usable = disks.filter((disk) => !disk.used && (pool || !disk.parent));
  openForm({
    title: old ? t`Replace ${old}` : t`Replace the missing disk`,
    intro: pool
      ? t`The data is copied to the new disk while the pool stays in use.`
      : t`The new disk is partitioned, rebuilt and made bootable. An old disk that is still attached is then wiped.`,
    submitLabel: t`Replace`,
    danger: Boolean(old),
    fields: [
      {
        name: "disk",
        label: t`New disk`,
        options: choices(usable),
        required: true,
        wide: true,
        hint: t`Only empty disks are listed. Wipe a used disk first.`,
      },
      ...(old ? [confirmation(old)] : []),
    ],
    request: ({ disk }) => post(url`/nodes/${node}/disks/replace`, { disk, old, pool }),
  });
}

export function removePool(node: string, type: string, name: string, group?: string) {
  openForm({
    title: t`Remove ${name}`,
    intro: t`All data in ${name} will be lost, including backups. A pool on which guests have disks is refused.`,
    submitLabel: t`Remove`,
    danger: true,
    fields: [
      { name: "cleanup-config", label: t`Remove its storages from this node`, type: "checkbox", default: 1 },
      { name: "cleanup-disks", label: t`Wipe its disks`, type: "checkbox", default: 1 },
      confirmation(name),
    ],
    request: ({ typed: _typed, ...values }) =>
      del(url`/nodes/${node}/disks/${type}/${name}`, { ...values, "volume-group": group }),
  });
}

export function installZfs(node: string) {
  openForm({
    title: t`Install ZFS`,
    intro: t`This installs ZFS and the kernel's headers from Debian, and compiles the module. It takes several minutes.`,
    submitLabel: t`Install`,
    fields: [
      {
        name: "password",
        label: t`Password for Secure Boot`,
        type: "password",
        hint: t`Only with Secure Boot. Choose one, and type it at the node's console at the next boot.`,
      },
    ],
    request: (values) => post(url`/nodes/${node}/disks/install-zfs`, values),
  });
}
