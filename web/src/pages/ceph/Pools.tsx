import { Plus } from "lucide-preact";
import { del, get, post, put, url } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Button, changedValues, type Field, labelled, openForm, Table } from "@/ui";
import { cannotChange, cephPath, checkbox, copyFields, useCeph } from "./shared";

type Pool = {
  pool_name: string;
  size: number;
  min_size: number;
  pg_num: number;
  pg_autoscale_mode: string;
  crush_rule_name: string;
  stored?: number;
  max_avail?: number;
};
type FileSystem = { name: string; data_pool: string; metadata_pool: string };

const path = (rest: string) => cephPath("localhost", rest);
const nameField = (): Field => ({ name: "name", label: t`Name`, required: true, wide: true });
const addStorage = (name: string) => checkbox(name, t`Add a storage of the same name`, { default: 1 });

const poolFields = (): Field[] => [
  ...copyFields(),
  {
    name: "crush_rule",
    label: t`Placement rule`,
    options: async () => (await get<{ name: string }[]>(path("rules"))).map(({ name }) => name),
    required: true,
  },
  {
    name: "pg_autoscale_mode",
    label: t`Autoscale`,
    options: labelled({ on: t`On`, warn: t`Only warn`, off: t`Off` }),
    required: true,
  },
  { name: "pg_num", label: t`Placement groups`, type: "number", min: 1, default: 32, advanced: true },
  { name: "target_size_ratio", label: t`Expected share`, type: "number", decimal: true, min: 0, advanced: true },
];

function destroy(name: string, itemPath: string, fields: Field[]) {
  return {
    label: t`Destroy`,
    danger: true,
    disabled: cannotChange(),
    run: () =>
      openForm({
        title: t`Destroy ${name}`,
        submitLabel: t`Destroy`,
        danger: true,
        fields: [...fields, checkbox("force", t`Also if it holds data, which is then lost`)],
        request: (values) => del(path(itemPath), values),
      }),
  };
}

export function Pools() {
  const create = () =>
    openForm({
      title: t`Create a Ceph pool`,
      submitLabel: t`Create`,
      fields: [nameField(), ...poolFields(), addStorage("add_storages")],
      request: (values) => post(path("pool"), values),
    });
  const edit = (pool: Pool) =>
    openForm({
      title: t`Edit ${pool.pool_name}`,
      initial: { ...pool, crush_rule: pool.crush_rule_name },
      fields: poolFields(),
      request: (values, initial) => put(path(url`pool/${pool.pool_name}`), changedValues(values, initial)),
    });
  return (
    <Table
      title={t`Ceph pools`}
      query={useCeph<Pool[]>("pool")}
      rowKey={(pool) => pool.pool_name}
      toolbar={<Button label={t`Create`} icon={Plus} disabled={cannotChange()} run={create} />}
      columns={[
        { title: t`Name`, value: "pool_name" },
        { title: t`Copies`, value: (pool) => `${pool.size}/${pool.min_size}` },
        { title: t`Placement groups`, value: "pg_num", wideOnly: true },
        { title: t`Placement rule`, value: "crush_rule_name", wideOnly: true },
        { title: t`Used`, value: "stored", render: (pool) => bytes(pool.stored), secondary: true },
        { title: t`Free`, value: "max_avail", render: (pool) => bytes(pool.max_avail), secondary: true },
      ]}
      actions={(pool) => [
        { label: t`Edit`, disabled: cannotChange(), run: () => edit(pool) },
        destroy(pool.pool_name, url`pool/${pool.pool_name}`, [checkbox("remove_storages", t`Remove its storages`)]),
      ]}
    />
  );
}

export function FileSystems() {
  const create = () =>
    openForm({
      title: t`Create a file system`,
      intro: t`It needs a metadata server of its own, and another one to survive a failure.`,
      submitLabel: t`Create`,
      fields: [{ ...nameField(), default: "cephfs" }, addStorage("add-storage")],
      request: ({ name, ...values }) => post(path(url`fs/${name}`), { ...values, pg_num: 32 }),
    });
  return (
    <Table
      title={t`File systems`}
      query={useCeph<FileSystem[]>("fs")}
      rowKey={({ name }) => name}
      toolbar={<Button label={t`Create`} icon={Plus} disabled={cannotChange()} run={create} />}
      columns={[
        { title: t`Name`, value: "name" },
        { title: t`Ceph pools`, value: (one) => `${one.data_pool}, ${one.metadata_pool}`, secondary: true },
      ]}
      actions={({ name }) => [
        destroy(name, url`fs/${name}`, [
          checkbox("remove-storages", t`Remove its storages`),
          checkbox("remove-pools", t`Destroy its pools`),
        ]),
      ]}
    />
  );
}
