/** Tables for the sections of a firewall file. */

import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { del, post, put, url, useApi } from "@/api";
import { yesNo } from "@/lib/format";
import { c, t } from "@/lib/i18n";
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

const COMMENT_COLUMN = { title: t`Comment`, value: "comment", secondary: true, wrap: true };

/** Unlike CrudTable, this sends the row's digest and the target's parameters with every change. */
function Entries({ target: { disabled, extra }, title, noun, path, idKey, fields, columns, open }: EntriesProps) {
  const query = useApi<Values[]>(path);
  const add = () =>
    openForm({
      title: t`Add ${noun}`,
      fields,
      submitLabel: t`Add`,
      request: (values) => post(path, { ...values, ...extra }),
    });

  function actions(row: Values): Action[] {
    const [id, params] = [String(row[idKey]), { digest: row.digest, ...extra }];
    const item = path + url`/${id}`;
    const edit = () =>
      openForm({
        title: t`Edit ${noun} ${id}`,
        initial: row,
        fields: fields.map((field) => ({ ...field, readOnly: field.name === idKey })),
        request: (values, initial) => put(item, { ...updateParams(values, initial), ...params }),
      });
    const remove = () =>
      confirmAction(t`Remove ${noun} ${id}`, t`It no longer applies to new connections.`, del(item, params));
    return [
      open ? { label: t`Open`, run: () => open(id) } : { label: t`Edit`, disabled, run: edit },
      { label: t`Remove`, disabled, danger: true, run: remove },
    ];
  }

  return (
    <Table
      title={title}
      query={query}
      columns={[...columns, COMMENT_COLUMN]}
      rowKey={(row) => String(row[idKey])}
      actions={actions}
      empty={t`No ${noun} has been added.`}
      toolbar={<Button label={t`Add ${noun}`} icon={Plus} disabled={disabled} run={add} />}
    />
  );
}

const NAME: Field = { name: "name", label: t`Name`, required: true };
const ADDRESS: Field = { name: "cidr", label: t`Address or network`, required: true };

export function Aliases({ target }: { target: Target }) {
  return (
    <Entries
      target={target}
      title={t`Aliases`}
      noun={c("item").t`alias`}
      path={`${target.base}/aliases`}
      idKey="name"
      fields={[NAME, ADDRESS, COMMENT]}
      columns={[
        { title: t`Name`, value: "name" },
        { title: t`Address`, value: "cidr" },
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
        title={t`IP sets`}
        noun={c("item").t`IP set`}
        path={path}
        idKey="name"
        open={open}
        fields={[NAME, COMMENT]}
        columns={[{ title: t`Name`, value: "name" }]}
      />
      {name && (
        <Entries
          target={target}
          title={t`Addresses of ${name}`}
          noun={c("item").t`address`}
          path={path + url`/${name}`}
          idKey="cidr"
          fields={[ADDRESS, { name: "nomatch", label: t`Exclude`, type: "checkbox" }, COMMENT]}
          columns={[
            { title: t`Address`, value: "cidr" },
            { title: t`Excluded`, value: (row) => yesNo(row.nomatch) },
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
        title={t`Security groups`}
        noun={c("item").t`security group`}
        path={path}
        idKey="group"
        open={open}
        fields={[{ ...NAME, name: "group" }, COMMENT]}
        columns={[{ title: t`Name`, value: "group" }]}
      />
      {group && <Rules target={target} group={group} />}
    </>
  );
}
