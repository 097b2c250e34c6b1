import { useSignal } from "@preact/signals";
import { ArrowDown, ArrowUp, ChevronRight, Ellipsis } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useContext, useLayoutEffect, useRef, useState } from "preact/hooks";
import type { Query } from "@/api";
import { t } from "@/lib/i18n";
import { linkParams } from "@/state/route";
import { type Action, Button, classes, perform } from "./Button";
import { Card, Empty, Loaded } from "./display";
import { Menu, openContextMenu } from "./Menu";
import { Name } from "./Name";
import { Time } from "./Time";
import { type Column, cellValue, filterRows, type Grouping, type Line, linesOf, sortRows } from "./tableRows";
import { useFit } from "./useFit";
import { InPage, useLinkState, useSelection } from "./useTableState";
import { useVirtual } from "./useVirtual";

export type { Column };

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
  grouping?: Grouping<T>;
  /** The order of the rows has a meaning, as in a tree, so the headings do not sort. */
  ordered?: boolean;
  /** Return true for a row that is switched off. */
  isDimmed?: (row: T) => boolean;
  empty?: string;
}

/** Without keys, an open menu or a focused button would pass to another row when the rows move. */
type KeyedIfActive<T> = { rowKey: RowKey<T> } | { actions?: never; menu?: never; bulk?: never };

const ROW_HEIGHTS = { normal: 36, compact: 28, phone: 76 };
const VIRTUAL_ABOVE = 100;
const FILTER_ABOVE = 8;

/** Groups start out closed in a table with more rows. */
const OPEN_GROUPS_UP_TO = 30;

/** Give a cell whose content is cut off a tooltip with all of it. */
function titleIfClipped({ target }: Event) {
  const cell = (target as Element).closest("td");
  if (cell) cell.title = cell.scrollWidth > cell.clientWidth ? (cell.textContent ?? "") : "";
}

function renderCell<T>(column: Column<T>, row: T): ComponentChildren {
  if (column.render) return column.render(row);
  if (!column.time) return String(cellValue(column, row));
  return <Time at={Number(cellValue(column, row))} none={column.time === true ? undefined : column.time} />;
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
  grouping,
  ordered,
  isDimmed,
  empty = t`No entries.`,
}: TableProps<T> & KeyedIfActive<T>) {
  const [filter, setFilter] = useLinkState(title, "filter");
  // The title of a column, after a minus sign for descending order.
  const [sort, setSort] = useLinkState(title, "sort");
  const names = bulk && rowKey && query.data?.map((row) => [rowKey(row), cellValue(columns[0], row)] as const);
  const { checked, select, toggle } = useSelection(title, names && new Map(names));
  const [toggledGroups, setToggledGroups] = useState<string[]>([]);
  const wanted = useContext(InPage) && linkParams.value.get("row");
  const scroller = useRef<HTMLDivElement>(null);

  const all = query.data ?? [];
  const sorted = columns.find((column) => column.title === sort.replace(/^-/, ""));
  const sortDirection = sort.startsWith("-") ? -1 : 1;
  const rows = sortRows(filterRows(all, columns, filter, grouping), sorted, sortDirection);
  const lines = linesOf(rows, grouping, (group) => rows.length <= OPEN_GROUPS_UP_TO !== toggledGroups.includes(group));
  const selected = rows.filter((row) => checked.has(rowKey?.(row)));
  const isVirtual = lines.length > VIRTUAL_ABOVE;
  const { layout, isCards } = useFit(scroller, `${columns.length} ${rows.length > 0}`);
  const rowHeight = ROW_HEIGHTS[isCards ? "phone" : compact ? "compact" : "normal"];
  const virtual = useVirtual(scroller, isVirtual ? lines.length : 0, rowHeight);
  const rowActions = actions ?? menu;

  // A search result links to its row.
  const found = wanted ? lines.findIndex((line) => "row" in line && String(rowKey?.(line.row)) === wanted) : -1;
  useLayoutEffect(() => {
    if (found >= 0 && isVirtual) virtual.scrollTo(found, "center");
    scroller.current?.querySelector(".found")?.scrollIntoView({ block: "center" });
  }, [found >= 0, wanted]);

  // The context menu is outside the table, and follows its row through this signal.
  const latest = useSignal({ all, rowActions });
  useLayoutEffect(() => {
    latest.value = { all, rowActions };
  });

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

  function renderGroup({ group, rows, isOpen }: Exclude<Line<T>, { row: T }>, index: number) {
    const others = toggledGroups.filter((name) => name !== group);
    const onClick = () => setToggledGroups(toggledGroups.includes(group) ? others : [...others, group]);
    return (
      <tr key={group} class="group" aria-rowindex={index + 2}>
        <td colSpan={columns.length + Number(Boolean(rowActions))}>
          <div>
            <button type="button" aria-expanded={isOpen} onClick={onClick}>
              <ChevronRight />
              <Name text={group} />
            </button>
            {grouping?.summary(rows)}
          </div>
        </td>
      </tr>
    );
  }

  function renderHeading(column: Column<T>) {
    const direction = column === sorted ? sortDirection : 0;
    return (
      <th
        key={column.title}
        class={classes((column.secondary || !column.value || ordered) && "detail", column.wideOnly && "wide-only")}
        aria-sort={direction ? (direction > 0 ? "ascending" : "descending") : undefined}
      >
        {column.value && !ordered ? (
          <button type="button" onClick={() => setSort(`${direction > 0 ? "-" : ""}${column.title}`)}>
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
    const line = lines[index];
    if ("group" in line) return renderGroup(line, index);
    const { row } = line;
    const key = rowKey?.(row) ?? index;
    return (
      <tr
        key={key}
        class={classes(index === found && "found", isDimmed?.(row) && "off")}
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
              onClick={({ shiftKey }) => toggle(key, shiftKey && rowKey ? rows.map(rowKey) : undefined)}
            />
          </td>
        )}
        {columns.map((column, position) => (
          <td
            key={column.title}
            class={classes(
              position ? (column.secondary ? "detail" : "value") : "lead",
              column.wideOnly && "wide-only",
              column.wrap && !isVirtual && "wrap",
            )}
            data-title={columns.length > 2 ? column.title : undefined}
          >
            {renderCell(column, row)}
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
        <div ref={scroller} class={classes("table", layout, isVirtual && "virtual", compact && "compact")} tabIndex={0}>
          <table
            aria-rowcount={lines.length + 1}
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
                      onChange={(event) => select(event.currentTarget.checked && rowKey ? rows.map(rowKey) : [])}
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
              {(isVirtual ? virtual.indexes : [...lines.keys()]).map(renderRow)}
              {isVirtual && <tr class="spacer" style={{ height: virtual.after }} />}
            </tbody>
          </table>
        </div>
      )}
    </Card>
  );
}
