import { Plus } from "lucide-preact";
import { del, get, post, put, type Result, type Row, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
import { t } from "@/lib/i18n";
import { needs, storages } from "@/state";
import {
  confirmAction,
  type Field,
  Menu,
  Notice,
  nodeOptions,
  openForm,
  optionFields,
  ResourceLink,
  switchColumn,
  Table,
  toast,
  updateParams,
  withUsers,
} from "@/ui";
import { PICKERS, STORAGE_NAME } from "./pickers";
import { passwordFields, repositoryActions } from "./repository";
import { CONTENT, contentText, type StorageType, typeLabel, useStorageTypes } from "./types";

type Definition = Row<"/storage"> & { content?: string; nodes?: string; disable?: number; problems?: string[] };

function fieldsOf({ type = "", options = [] }: Partial<StorageType> = {}, isNew = false): Field[] {
  const content = options.find(({ name }) => name === "content");
  return [
    { name: "storage", label: t`Name`, required: true, createOnly: true, ...STORAGE_NAME },
    ...optionFields(options, {
      ...(isNew && PICKERS[type]),
      content: {
        required: true,
        default: content?.default,
        options: content?.choices
          .filter((value) => value in CONTENT)
          .map((value) => ({ value, label: CONTENT[value] })),
      },
      nodes: { type: "multiselect", options: nodeOptions },
      "trash-days": { default: isNew ? 2 : undefined },
    }).flatMap((field) => {
      if (type !== "restic" || field.name !== "password") return field;
      return isNew
        ? passwordFields(t`Password`)
        : { ...field, hint: t`Must open the repository. To set a new one, use Change password.` };
    }),
  ];
}

const onDone = ({ caution }: Result<"/storage", "post">) => caution && toast(caution, "warning");

function add(type: StorageType) {
  return openForm({
    title: t`Add storage: ${type.label}`,
    submitLabel: t`Add`,
    intro: t`This node tries the storage first, and saves it only if it works.`,
    fields: fieldsOf(type, true),
    request: ({ repeated, ...values }) => post("/storage", { type: type.type, ...values }),
    onDone,
  });
}

function edit({ storage, type }: Definition, types: StorageType[]) {
  const path = url`/storage/${storage}`;
  return openForm({
    title: t`Edit storage ${storage}`,
    fields: fieldsOf(types.find((one) => one.type === type)).map((field) => ({ ...field, readOnly: field.createOnly })),
    load: () => get(path),
    request: (values, initial) => put(path, updateParams(values, initial)),
    onDone,
  });
}

function remove({ storage }: Definition) {
  return confirmAction(
    t`Remove storage ${storage}`,
    withUsers(t`The data on the storage is kept.`, "storage", storage),
    del(url`/storage/${storage}`),
  );
}

function renderName({ storage }: Definition) {
  const resource = storages.value.find((entry) => entry.storage === storage);
  return resource ? <ResourceLink resource={resource} /> : storage;
}

export default function Storages() {
  const query = useApi<Definition[]>("/storage");
  const types = useStorageTypes();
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
        title={t`Storage`}
        query={query}
        rowKey={({ storage }) => storage}
        isDimmed={({ disable }) => Boolean(disable)}
        toolbar={
          <Menu
            label={t`Add storage`}
            icon={Plus}
            primary
            actions={types.map((type) => ({ label: type.label, disabled, run: () => add(type) }))}
          />
        }
        actions={(row) => [
          { label: t`Edit`, disabled: disabled || (!types.length && t`Loading`), run: () => edit(row, types) },
          ...(row.type === "restic" ? repositoryActions(row.storage, disabled) : []),
          { label: t`Remove`, disabled, danger: true, run: () => remove(row) },
        ]}
        columns={[
          { title: t`Name`, value: "storage", render: renderName },
          { title: t`Type`, value: ({ type }) => typeLabel(types, type) },
          { title: t`Content`, value: ({ content }) => contentText(content), wrap: true, secondary: true },
          { title: t`Nodes`, value: ({ nodes }) => nodes ?? t`All`, secondary: true },
          {
            title: t`Shared`,
            value: ({ storage }) => yesNo(storages.value.some((entry) => entry.storage === storage && entry.shared)),
            secondary: true,
          },
          switchColumn(({ storage, disable }: Definition) => ({
            name: storage,
            on: !disable,
            disabled,
            request: (on) => put(url`/storage/${storage}`, { disable: Number(!on) }),
          })),
        ]}
      />
    </>
  );
}
