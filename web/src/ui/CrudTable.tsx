import { Plus } from "lucide-preact";
import { del, get, type Params, post, put, url, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { type Action, Button } from "./Button";
import { confirmAction, openForm } from "./FormDialog";
import { type Field, isChecked, updateParams, type Values } from "./fields";
import { switchColumn } from "./Switch";
import { Table, type TableProps } from "./Table";
import { withUsers } from "./UsedBy";

/** A REST collection and its forms. */
export interface Collection<T> {
  /** Further actions of an item, between Edit and Remove. */
  actions?: (row: T) => Action[];
  /** The collection. Items are at `path/ID`. */
  path: string;

  idKey: keyof T & string;
  /** The name of an item in titles, such as "backup job". */
  noun: string;
  /** The fields, or a function that receives the row being edited (undefined when adding). */
  fields: Field[] | ((row?: T) => Field[]);
  /** Say what is lost when the item is removed. */
  removal: (row: T) => string;
  /** The kind of object in `/cluster/used-by`, so that the Remove dialog names its users. */
  referredAs?: string;
  /** The reason why the user cannot make changes, from `needs`. */
  disabled?: string;
  /** Return the reason why this row cannot be edited or removed. */
  locked?: (row: T) => string | false | undefined;
  /** Return the reason why this row cannot be removed, in place of `disabled` and `locked`. */
  cannotRemove?: (row: T) => string | undefined;
  /** Load the values to edit. The default is GET `path/ID`. */
  load?: (row: T) => Promise<Values>;
  toCreate?: (values: Values) => Params;
  /** Create an item with POST `path/ID` instead of POST `path`. */
  createAtItem?: boolean;
  /** The default is `updateParams`. */
  toUpdate?: (values: Values, initial: Values) => Params;
}

interface CrudProps<T> extends Collection<T>, Omit<TableProps<T>, "query" | "rowKey"> {
  /** Parameters of the list request. */
  params?: Params;
  /** Reload the list this often, for columns that change without an event. */
  pollMs?: number;
  /** The flag that an Enabled switch in each row sets. A row without it is enabled. */
  switchKey?: "enabled" | "enable" | "disable";
  /** Return the other parameters that the route requires for a change. */
  switchParams?: (row: T) => Params;
  /** Return the reason why this row's switch cannot be used. */
  cannotSwitch?: (row: T) => string | false | undefined;
}

/** Return the Add action of a collection, and a function that gives the actions of an item. */
export function crudActions<T extends object>(props: Collection<T>) {
  const { path, idKey, noun, toCreate = (values) => values, toUpdate = updateParams } = props;
  const itemPath = (row: T) => path + url`/${row[idKey]}`;
  const fieldsFor = (row?: T) => (typeof props.fields === "function" ? props.fields(row) : props.fields);

  const add = () =>
    openForm({
      title: t`Add ${noun}`,
      fields: fieldsFor(),
      submitLabel: t`Add`,
      request: (values) =>
        props.createAtItem
          ? post(path + url`/${values[idKey] ?? ""}`, toCreate({ ...values, [idKey]: undefined }))
          : post(path, toCreate(values)),
    });
  const edit = (row: T) =>
    openForm({
      title: t`Edit ${noun} ${row[idKey]}`,
      fields: fieldsFor(row).map((field) =>
        field.createOnly || field.name === idKey ? { ...field, readOnly: true } : field,
      ),
      initial: { [idKey]: row[idKey] },
      load: () => props.load?.(row) ?? get(itemPath(row)),
      request: (values, initial) => put(itemPath(row), toUpdate(values, initial)),
    });

  const removal = (row: T) =>
    props.referredAs ? withUsers(props.removal(row), props.referredAs, String(row[idKey])) : props.removal(row);

  function actions(row: T): Action[] {
    const disabled = props.disabled || props.locked?.(row);
    return [
      { label: t`Edit`, disabled, run: () => edit(row) },
      ...(props.actions?.(row) ?? []),
      {
        label: t`Remove`,
        disabled: props.cannotRemove ? props.cannotRemove(row) : disabled,
        danger: true,
        run: () => confirmAction(t`Remove ${noun} ${row[idKey]}`, removal(row), del(itemPath(row))),
      },
    ];
  }

  return { add: { label: t`Add ${noun}`, icon: Plus, disabled: props.disabled, run: add }, actions, itemPath };
}

/** A table with add, edit and remove dialogs for a REST collection. */
export function CrudTable<T extends object>(props: CrudProps<T>) {
  const { idKey, noun, switchKey } = props;
  const query = useApi<T[]>(props.path, props.params, { pollMs: props.pollMs });
  const { add, actions, itemPath } = crudActions(props);
  const isInverse = switchKey === "disable";
  const isOn = (row: T) => !switchKey || isChecked((row as Values)[switchKey] ?? !isInverse) !== isInverse;

  const enabled = switchColumn<T>((row) => ({
    name: row[idKey],
    on: isOn(row),
    disabled: props.disabled || props.locked?.(row) || props.cannotSwitch?.(row) || undefined,
    request: (on) =>
      put(itemPath(row), { ...props.switchParams?.(row), [String(switchKey)]: Number(on !== isInverse) }),
  }));
  return (
    <Table
      empty={t`No ${noun} has been added.`}
      {...props}
      query={query}
      columns={switchKey ? props.columns.toSpliced(1, 0, enabled) : props.columns}
      isDimmed={(row) => !isOn(row)}
      rowKey={(row) => String(row[idKey])}
      actions={actions}
      toolbar={
        <>
          {props.toolbar}
          <Button {...add} primary />
        </>
      }
    />
  );
}
