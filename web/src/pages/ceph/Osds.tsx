import { Plus } from "lucide-preact";
import { del, post } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { needsRoot } from "@/state";
import { type Action, Badge, Button, type Field, openForm, runRequest, Table, Usage } from "@/ui";
import { powerActions } from "./Daemons";
import { cannotChange, cephPath, checkbox, disksOf, force, nodeField, nodeFor, useCeph } from "./shared";

interface Osd {
  id: number;
  name: string;
  host: string;
  status: string;
  in: number;
  devices?: string;
  device_class?: string;
  total_space: number;
  bytes_used: number;
}
interface Branch {
  leaf: number;
  children?: Branch[];
}

const leaves = (branch: Branch): Osd[] =>
  branch.leaf ? [branch as Branch & Osd] : (branch.children ?? []).flatMap(leaves);

function create() {
  const disk = (name: string, label: string, usable?: RegExp): Field => ({
    name,
    label,
    options: ({ node }) => disksOf(node, usable),
    dependsOn: ["node"],
    resetOn: ["node"],
  });
  const size = { label: t`Size (GiB)`, type: "number", decimal: true } as const;
  return openForm({
    title: t`Create an OSD`,
    submitLabel: t`Create`,
    fields: [
      nodeField(),
      { ...disk("dev", t`Disk`), required: true, placeholder: t`Choose a disk` },
      { ...disk("db_dev", t`DB disk`, /LVM/), placeholder: t`None` },
      { ...size, name: "db_dev_size", min: 1, when: ({ db_dev }) => db_dev },
      { ...disk("wal_dev", t`WAL disk`, /LVM/), placeholder: t`None`, advanced: true },
      { ...size, name: "wal_dev_size", min: 0.5, when: ({ wal_dev }) => wal_dev, advanced: true },
      { name: "crush-device-class", label: t`Class`, type: "text", options: ["hdd", "ssd", "nvme"] },
      checkbox("encrypted", t`Encrypt`),
    ],
    request: ({ node, ...values }) => post(cephPath(node, "osd"), values),
  });
}

function actionsOf(osd: Osd): Action[] {
  const path = (rest = "") => cephPath(nodeFor(osd.host), `osd/${osd.id}${rest}`);
  const simple = (label: string, verb: string, params = {}): Action => ({
    label,
    disabled: cannotChange(),
    run: () => runRequest(post(path(`/${verb}`), params)),
  });
  const replace = () =>
    openForm({
      title: t`Replace the disk of ${osd.name}`,
      intro: t`The chosen disk is erased. The task ends when all data has all its copies again.`,
      submitLabel: t`Replace`,
      danger: true,
      fields: [
        {
          name: "dev",
          label: t`Disk`,
          options: () => disksOf(osd.host, /LVM/),
          required: true,
          placeholder: t`Choose a disk`,
        },
        force(),
      ],
      request: (values) => post(path("/replace"), values),
    });
  const destroy = () =>
    openForm({
      title: t`Destroy ${osd.name}`,
      intro: t`Ceph refuses this until the OSD's data is elsewhere. Move the data off first.`,
      submitLabel: t`Destroy`,
      danger: true,
      fields: [checkbox("cleanup", t`Erase its disk`), force()],
      request: (values) => del(path(), values),
    });
  return [
    ...powerActions(osd.host, osd.name, osd.status === "up"),
    osd.in ? simple(t`Move the data off`, "out") : simple(t`Use for data`, "in"),
    simple(t`Scrub`, "scrub"),
    simple(t`Deep scrub`, "scrub", { deep: 1 }),
    { label: t`Replace`, disabled: needsRoot(), run: replace },
    { label: t`Destroy`, danger: true, disabled: needsRoot(), run: destroy },
  ];
}

export function Osds() {
  const { data, error } = useCeph<{ root: Branch }>("osd");
  const state = (osd: Osd) => `${osd.status}, ${osd.in ? "in" : "out"}`;
  return (
    <Table
      title={t`OSDs`}
      query={{ data: data && leaves(data.root), error }}
      rowKey={({ id }) => id}
      toolbar={<Button label={t`Create`} icon={Plus} disabled={needsRoot()} run={create} />}
      columns={[
        { title: t`Name`, value: "name" },
        { title: t`Node`, value: "host" },
        {
          title: t`State`,
          value: state,
          render: (osd) => <Badge tone={osd.status !== "up" ? "error" : osd.in ? "ok" : "warning"}>{state(osd)}</Badge>,
        },
        { title: t`Disk`, value: "devices", secondary: true },
        { title: t`Class`, value: "device_class", secondary: true },
        { title: t`Size`, value: "total_space", render: (osd) => bytes(osd.total_space), secondary: true },
        { title: t`Used`, render: (osd) => <Usage used={osd.bytes_used} total={osd.total_space} />, secondary: true },
      ]}
      actions={actionsOf}
    />
  );
}
