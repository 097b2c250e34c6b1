import { Plus } from "lucide-preact";
import { del, get, post, put, type Result, type Row, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
import { needs, storages } from "@/state";
import {
  confirmAction,
  type Field,
  Menu,
  Notice,
  nodeOptions,
  openForm,
  ResourceLink,
  Table,
  toast,
  updateParams,
} from "@/ui";
import { CONTENT, contentText, TYPES } from "./types";

type Definition = Row<"/storage"> & { content?: string; nodes?: string; disable?: number; problems?: string[] };

const TRASH: Field = {
  name: "trash-days",
  label: "Trash (days)",
  type: "number",
  min: 0,
  hint: "Deleted guests and disks can be recovered for this long, unless the storage needs the space.",
};

function fieldsOf(type: string): Field[] {
  const { fields = [], content = [] } = TYPES[type] ?? {};
  return [
    { name: "storage", label: "Name", required: true, createOnly: true },
    ...fields,
    {
      name: "content",
      label: "Content",
      type: "multiselect",
      required: true,
      options: content.map((value) => ({ value, label: CONTENT[value] ?? "None" })),
    },
    { name: "nodes", label: "Nodes", type: "multiselect", options: nodeOptions, hint: "Select none to use all nodes." },
    ...(content.includes("rootdir") ? [TRASH] : []),
    { name: "bwlimit", label: "Bandwidth limits (KiB/s)", placeholder: "default=102400,move=51200", advanced: true },
    { name: "disable", label: "Disabled", type: "checkbox" },
  ];
}

const onDone = ({ caution }: Result<"/storage", "post">) => caution && toast(caution, "warning");

function add(type: string) {
  const { label, content } = TYPES[type];
  return openForm({
    title: `Add storage: ${label}`,
    submitLabel: "Add",
    fields: fieldsOf(type),
    initial: content.includes("rootdir") ? { content: "images,rootdir", [TRASH.name]: 2 } : { content: content[0] },
    request: (values) => post("/storage", { type, ...values }),
    onDone,
  });
}

function edit({ storage, type }: Definition) {
  const path = url`/storage/${storage}`;
  return openForm({
    title: `Edit storage ${storage}`,
    fields: fieldsOf(type).map((field) => ({ ...field, readOnly: field.createOnly })),
    load: () => get(path),
    request: (values, initial) => put(path, updateParams(values, initial)),
    onDone,
  });
}

function remove({ storage }: Definition) {
  return confirmAction(
    `Remove storage ${storage}`,
    "The data on the storage is kept, but guests that have disks on it can no longer start.",
    del(url`/storage/${storage}`),
  );
}

function renderName({ storage }: Definition) {
  const resource = storages.value.find((entry) => entry.storage === storage);
  return resource ? <ResourceLink resource={resource} /> : storage;
}

export default function Storages() {
  const query = useApi<Definition[]>("/storage");
  const disabled = needs("/storage", "Datastore.Allocate");
  return (
    <>
      {query.data
        ?.flatMap(({ problems = [] }) => problems)
        .map((problem) => (
          <Notice key={problem} tone="warning">
            {problem}
          </Notice>
        ))}
      <Table
        title="Storage"
        query={query}
        rowKey={({ storage }) => storage}
        toolbar={
          <Menu
            label="Add storage"
            icon={Plus}
            primary
            actions={Object.entries(TYPES).map(([type, { label }]) => ({ label, disabled, run: () => add(type) }))}
          />
        }
        actions={(row) => [
          { label: "Edit", disabled, run: () => edit(row) },
          { label: "Remove", disabled, danger: true, run: () => remove(row) },
        ]}
        columns={[
          { title: "Name", value: "storage", render: renderName },
          { title: "Type", value: ({ type }) => TYPES[type]?.label ?? type },
          { title: "Content", value: ({ content }) => contentText(content), wrap: true, secondary: true },
          { title: "Nodes", value: ({ nodes }) => nodes ?? "All", secondary: true },
          {
            title: "Shared",
            value: ({ storage }) => yesNo(storages.value.some((entry) => entry.storage === storage && entry.shared)),
            secondary: true,
          },
          { title: "Enabled", value: ({ disable }) => yesNo(!disable), secondary: true },
        ]}
      />
    </>
  );
}
