/** Tables for the sections of a firewall file. */
import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { del, post, put, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
import {
  type Action,
  Button,
  type Column,
  confirmAction,
  type Field,
  openForm,
  Table,
  updateParams,
  type Values,
} from "@/ui";
import { COMMENT, type Target } from "./fields";
import { Rules } from "./Rules";

interface EntriesProps {
  target: Target;
  title: string;
  noun: string;
  path: string;
  idKey: string;
  fields: Field[];
  columns: Column<Values>[];
  /** Show the entry's content instead of an edit dialog. */
  open?: (id: string) => void;
}

const COMMENT_COLUMN = { title: "Comment", value: "comment", secondary: true, wrap: true };

/** Unlike CrudTable, this sends the row's digest and the target's parameters with every change. */
function Entries({ target: { disabled, extra }, title, noun, path, idKey, fields, columns, open }: EntriesProps) {
  const query = useApi<Values[]>(path);
  const add = () =>
    openForm({
      title: `Add ${noun}`,
      fields,
      submitLabel: "Add",
      request: (values) => post(path, { ...values, ...extra }),
    });

  function actions(row: Values): Action[] {
    const [id, params] = [String(row[idKey]), { digest: row.digest, ...extra }];
    const item = path + url`/${id}`;
    const edit = () =>
      openForm({
        title: `Edit ${noun} ${id}`,
        initial: row,
        fields: fields.map((field) => ({ ...field, readOnly: field.name === idKey })),
        request: (values, initial) => put(item, { ...updateParams(values, initial), ...params }),
      });
    const remove = () =>
      confirmAction(`Remove ${noun} ${id}`, `The ${noun} no longer applies to new connections.`, del(item, params));
    return [
      open ? { label: "Open", run: () => open(id) } : { label: "Edit", disabled, run: edit },
      { label: "Remove", disabled, danger: true, run: remove },
    ];
  }

  return (
    <Table
      title={title}
      query={query}
      columns={[...columns, COMMENT_COLUMN]}
      rowKey={(row) => String(row[idKey])}
      actions={actions}
      empty={`No ${noun} has been added.`}
      toolbar={<Button label={`Add ${noun}`} icon={Plus} disabled={disabled} run={add} />}
    />
  );
}

const NAME: Field = { name: "name", label: "Name", required: true };
const ADDRESS: Field = { name: "cidr", label: "Address or network", required: true };

export function Aliases({ target }: { target: Target }) {
  return (
    <Entries
      target={target}
      title="Aliases"
      noun="alias"
      path={`${target.base}/aliases`}
      idKey="name"
      fields={[NAME, ADDRESS, COMMENT]}
      columns={[
        { title: "Name", value: "name" },
        { title: "Address", value: "cidr" },
      ]}
    />
  );
}

/** Track the opened entry of a list. It is closed when the entry is removed. */
function useOpened(path: string, idKey: string) {
  const [id, open] = useState("");
  const rows = useApi<Values[]>(id ? path : null).data;
  return [rows?.some((row) => row[idKey] === id) ? id : "", open] as const;
}

export function IpSets({ target }: { target: Target }) {
  const path = `${target.base}/ipset`;
  const [name, open] = useOpened(path, "name");
  return (
    <>
      <Entries
        target={target}
        title="IP sets"
        noun="IP set"
        path={path}
        idKey="name"
        open={open}
        fields={[NAME, COMMENT]}
        columns={[{ title: "Name", value: "name" }]}
      />
      {name && (
        <Entries
          target={target}
          title={`Addresses of ${name}`}
          noun="address"
          path={path + url`/${name}`}
          idKey="cidr"
          fields={[ADDRESS, { name: "nomatch", label: "Exclude", type: "checkbox" }, COMMENT]}
          columns={[
            { title: "Address", value: "cidr" },
            { title: "Excluded", value: (row) => yesNo(row.nomatch) },
          ]}
        />
      )}
    </>
  );
}

export function SecurityGroups({ target }: { target: Target }) {
  const path = `${target.base}/groups`;
  const [group, open] = useOpened(path, "group");
  return (
    <>
      <Entries
        target={target}
        title="Security groups"
        noun="security group"
        path={path}
        idKey="group"
        open={open}
        fields={[{ ...NAME, name: "group" }, COMMENT]}
        columns={[{ title: "Name", value: "group" }]}
      />
      {group && <Rules target={target} group={group} />}
    </>
  );
}
