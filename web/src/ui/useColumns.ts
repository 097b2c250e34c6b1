import { useMemo } from "preact/hooks";
import { preference } from "@/state/preferences";
import type { Action } from "./Button";

interface Choosable {
  title: string;
  /** Hide the column until the user chooses it. */
  optional?: boolean;
}

/** The user's choice of a table's columns, stored in the browser under `name`. */
export function useColumns(name: string) {
  const stored = useMemo(() => preference<string>(`columns.${name}`, ""), [name]);
  // Only the differences from the default are stored, so that columns added later get their own default.
  const toggled = new Set(stored.value.split("\n").filter(Boolean));
  const isShown = ({ title, optional }: Choosable) => Boolean(optional) === toggled.has(title);
  const toggle = (column: Choosable): Action => ({
    label: column.title,
    checked: isShown(column),
    run: () => {
      if (!toggled.delete(column.title)) toggled.add(column.title);
      stored.value = [...toggled].join("\n");
    },
  });
  return { isShown, toggle };
}
