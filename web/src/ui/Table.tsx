import { signal, useSignal } from "@preact/signals";
import { ArrowDown, ArrowUp, Ellipsis } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Query } from "@/api";
import { compareText } from "@/lib/format";
import { t } from "@/lib/i18n";
import { type Action, Button, classes, perform } from "./Button";
import { Card, Empty, Loaded } from "./display";
import { Menu, openContextMenu } from "./Menu";
import { useVirtual } from "./useVirtual";

export interface Column<T> {
  title: string;
  /** The property or function that gives the value to sort, filter and (without `render`) show. */
  value?: (keyof T & string) | ((row: T) => unknown);
  render?: (row: T) => ComponentChildren;
  /** On phones, show the value after the others, and offer no sorting by it. */
  secondary?: boolean;
  /** Omit the column on phones. Only for values that do not tell rows apart. */
  wideOnly?: boolean;
  /** Wrap long text. */
  wrap?: boolean;
}

type RowKey<T> = (row: T) => string | number;

export interface TableProps<T> {
  title?: string;
  /** The result of `useApi`, or `{ data: rows }`. */
  query: Query<T[]>;
  columns: Column<T>[];
  rowKey?: RowKey<T>;
  /** The first action is a button and the others are in a menu. */
  actions?: (row: T) => Action[];
  /** Like `actions`, but all are in the menu, which is built only when it opens. */
  menu?: (row: T) => Action[];
  /** Lower rows, for long lists. */
  compact?: boolean;
  toolbar?: ComponentChildren;
  /** Adds check boxes, and renders toolbar controls for the checked rows that match the filter. */
  bulk?: (selected: T[]) => ComponentChildren;
  empty?: string;
}

/** Without keys, an open menu or a focused button would pass to another row when the rows move. */
type KeyedIfActive<T> = { rowKey: RowKey<T> } | { actions?: never; menu?: never; bulk?: never };

const ROW_HEIGHTS = { normal: 36, compact: 28, phone: 76 };
const VIRTUAL_ABOVE = 100;
const FILTER_ABOVE = 8;

const PHONE = matchMedia("(max-width: 760px)");
const isPhone = signal(PHONE.matches);
PHONE.addEventListener("change", () => {
  isPhone.value = PHONE.matches;
});

/** Give a cell whose content is cut off a tooltip with all of it. */
function titleIfClipped({ target }: Event) {
  const cell = (target as Element).closest("td");
  if (cell) cell.title = cell.scrollWidth > cell.clientWidth ? (cell.textContent ?? "") : "";
}

function cellValue<T>({ value }: Column<T>, row: T): unknown {
  return (typeof value === "function" ? value(row) : value && row[value]) ?? "";
}

function compare(a: unknown, b: unknown): number {
  return typeof a === "number" && typeof b === "number" ? a - b : compareText(String(a), String(b));
}

function editOnDoubleClick(event: MouseEvent, actions: Action[] = []) {
  const edit = actions.find((action) => action.label === t`Edit`);
  if (edit && !(event.target as Element).closest("a, button, input")) perform(edit);
}

function RowActions({ actions: [first, ...others] }: { actions: Action[] }) {
  return (
    <div class="row-actions">
      {first && <Button {...first} />}
      {others.length > 0 && <Menu label={t`More actions`} icon={Ellipsis} iconOnly actions={others} />}
    </div>
  );
}

/** A table with sorting, filtering, row actions and selection. Long tables render only the visible rows. */
export function Table<T>({
  title,
  query,
  columns,
  rowKey,
  actions,
  menu,
  compact,
  toolbar,
  bulk,
  empty = t`No entries.`,
}: TableProps<T> & KeyedIfActive<T>) {
  const [filter, setFilter] = useState("");
  const [sort, setSort] = useState({ title: "", direction: 1 });
  const [checked, setChecked] = useState(new Set<unknown>());
  const scroller = useRef<HTMLDivElement>(null);

  const all = query.data ?? [];
  const needle = filter.trim().toLowerCase();
  const rows = all.filter(
    (row) => !needle || columns.some((column) => String(cellValue(column, row)).toLowerCase().includes(needle)),
  );
  const sorted = columns.find((column) => column.title === sort.title);
  if (sorted) rows.sort((a, b) => sort.direction * compare(cellValue(sorted, a), cellValue(sorted, b)));
  const selected = rows.filter((row) => checked.has(rowKey?.(row)));
  const isVirtual = rows.length > VIRTUAL_ABOVE;
  const rowHeight = ROW_HEIGHTS[isPhone.value ? "phone" : compact ? "compact" : "normal"];
  const virtual = useVirtual(scroller, isVirtual ? rows.length : 0, rowHeight);
  const rowActions = actions ?? menu;

  // The context menu is outside the table, and follows its row through this signal.
  const latest = useSignal({ all, rowActions });
  useLayoutEffect(() => {
    latest.value = { all, rowActions };
  });

  // A new row with the key of a removed one, such as a guest with a reused ID, must not start out checked.
  useLayoutEffect(() => {
    const kept = checked.size && rowKey ? all.map(rowKey).filter((key) => checked.has(key)) : [];
    if (kept.length < checked.size) setChecked(new Set(kept));
  }, [query.data]);

  function latestActions(key: unknown): Action[] {
    const { all, rowActions } = latest.value;
    const row = all.find((other) => rowKey?.(other) === key);
    return (row && rowActions?.(row)) ?? [];
  }

  function onContextMenu(event: MouseEvent, row: T) {
    const element = event.currentTarget as HTMLElement;
    // Selected text keeps the browser's menu, for copying.
    if (!rowActions?.(row).length || getSelection()?.type === "Range") return;
    const label = element.querySelector("td:not(.narrow)")?.textContent ?? "";
    openContextMenu(event, element, label, () => latestActions(rowKey?.(row)));
  }

  function toggle(key: unknown) {
    const next = new Set(checked);
    if (!next.delete(key)) next.add(key);
    setChecked(next);
  }

  function renderHeading(column: Column<T>) {
    const direction = column === sorted ? sort.direction : 0;
    return (
      <th
        key={column.title}
        class={classes((column.secondary || column.wideOnly || !column.value) && "secondary")}
        aria-sort={direction ? (direction > 0 ? "ascending" : "descending") : undefined}
      >
        {column.value ? (
          <button type="button" onClick={() => setSort({ title: column.title, direction: -direction || 1 })}>
            {column.title}
            {direction > 0 && <ArrowUp />}
            {direction < 0 && <ArrowDown />}
          </button>
        ) : (
          column.title
        )}
      </th>
    );
  }

  function renderRow(index: number) {
    const row = rows[index];
    const key = rowKey?.(row) ?? index;
    return (
      <tr
        key={key}
        aria-rowindex={index + 2}
        onDblClick={(event) => editOnDoubleClick(event, actions?.(row))}
        onContextMenu={(event) => onContextMenu(event, row)}
      >
        {bulk && (
          <td class="narrow">
            <input
              type="checkbox"
              aria-label={t`Select ${key}`}
              checked={checked.has(key)}
              onChange={() => toggle(key)}
            />
          </td>
        )}
        {columns.map((column, position) => (
          <td
            key={column.title}
            class={classes(
              position ? (column.secondary ? "detail" : "value") : "lead",
              column.wideOnly && "secondary",
              column.wrap && !isVirtual && "wrap",
            )}
            data-title={columns.length > 2 ? column.title : undefined}
          >
            {column.render ? column.render(row) : String(cellValue(column, row))}
          </td>
        ))}
        {rowActions && (
          <td class="narrow actions">
            {actions ? (
              <RowActions actions={actions(row)} />
            ) : (
              <div class="row-actions">
                <Menu label={t`More actions`} icon={Ellipsis} iconOnly actions={() => rowActions(row)} />
              </div>
            )}
          </td>
        )}
      </tr>
    );
  }

  const controls = (title || toolbar) && (
    <>
      {(all.length > FILTER_ABOVE || filter) && (
        <input
          type="search"
          placeholder={t`Filter`}
          aria-label={t`Filter`}
          value={filter}
          onInput={(event) => setFilter(event.currentTarget.value)}
        />
      )}
      {bulk?.(selected)}
      {toolbar}
    </>
  );
  return (
    <Card title={title} toolbar={controls} flush>
      <Loaded query={query}>
        {() => !rows.length && <Empty>{all.length ? t`Nothing matches the filter.` : empty}</Empty>}
      </Loaded>
      {rows.length > 0 && (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll
        <div ref={scroller} class={classes("table", isVirtual && "virtual", compact && "compact")} tabIndex={0}>
          <table
            aria-rowcount={rows.length + 1}
            style={{ "--row-height": `${rowHeight}px`, "--columns": columns.length }}
            onPointerOver={titleIfClipped}
          >
            <thead>
              <tr>
                {bulk && (
                  <th class="narrow">
                    <input
                      type="checkbox"
                      aria-label={t`Select all`}
                      checked={selected.length === rows.length}
                      onChange={(event) =>
                        setChecked(new Set(event.currentTarget.checked && rowKey ? rows.map(rowKey) : []))
                      }
                    />
                  </th>
                )}
                {columns.map(renderHeading)}
                {rowActions && (
                  <th class="actions">
                    <span class="visually-hidden">{t`Actions`}</span>
                  </th>
                )}
              </tr>
            </thead>
            <tbody>
              {isVirtual && <tr class="spacer" style={{ height: virtual.before }} />}
              {(isVirtual ? virtual.indexes : [...rows.keys()]).map(renderRow)}
              {isVirtual && <tr class="spacer" style={{ height: virtual.after }} />}
            </tbody>
          </table>
        </div>
      )}
    </Card>
  );
}
