/** Filtering, sorting and grouping of a table's rows. */
import type { ComponentChildren } from "preact";
import { compareText, dateTime, fold } from "@/lib/format";

export interface Column<T> {
  title: string;
  /** The property or function that gives the value to sort, filter and (without `render`) show. */
  value?: (keyof T & string) | ((row: T) => unknown);
  render?: (row: T) => ComponentChildren;
  /** The value is in Unix seconds, and is shown as a relative time. A string is the text for a missing one. */
  time?: true | string;
  /** On phones, show the value after the others, and offer no sorting by it. */
  secondary?: boolean;
  /** Omit the column where the table does not fit. Only for values that do not tell rows apart. */
  wideOnly?: boolean;
  /** Wrap long text. */
  wrap?: boolean;
}

export interface Grouping<T> {
  /** The name of a row's group, which the filter also searches. */
  name: (row: T) => string;
  /** The content of a group's heading, after its name. */
  summary: (rows: T[]) => ComponentChildren;
}

export type Line<T> = { row: T } | { group: string; rows: T[]; isOpen: boolean };

export function cellValue<T>({ value }: Column<T>, row: T): unknown {
  return (typeof value === "function" ? value(row) : value && row[value]) ?? "";
}

function compare(a: unknown, b: unknown): number {
  return typeof a === "number" && typeof b === "number" ? a - b : compareText(String(a), String(b));
}

export function filterRows<T>(rows: T[], columns: Column<T>[], filter: string, grouping?: Grouping<T>): T[] {
  const needle = fold(filter.trim());
  const has = (text: unknown) => fold(String(text)).includes(needle);
  const text = (column: Column<T>, row: T) =>
    column.time ? dateTime(Number(cellValue(column, row))) : cellValue(column, row);
  return rows.filter(
    (row) => !needle || has(grouping?.name(row) ?? "") || columns.some((column) => has(text(column, row))),
  );
}

export function sortRows<T>(rows: T[], column: Column<T> | undefined, direction: number): T[] {
  return column ? rows.toSorted((a, b) => direction * compare(cellValue(column, a), cellValue(column, b))) : rows;
}

/** Put a heading before the rows of each group, and leave out the rows of closed groups. */
export function linesOf<T>(
  rows: T[],
  grouping: Grouping<T> | undefined,
  isOpen: (group: string) => boolean,
): Line<T>[] {
  if (!grouping) return rows.map((row) => ({ row }));
  const groups = new Map<string, T[]>();
  for (const row of rows) {
    const name = grouping.name(row);
    if (!groups.get(name)?.push(row)) groups.set(name, [row]);
  }
  return [...groups]
    .sort(([a], [b]) => compareText(a, b))
    .flatMap(([group, rows]) => [
      { group, rows, isOpen: isOpen(group) },
      ...(isOpen(group) ? rows.map((row) => ({ row })) : []),
    ]);
}
