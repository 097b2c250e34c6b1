/** The page registry. Each folder here declares its pages in a `pages.ts` file, which is found at build time. */
import type { LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Guest, Storage } from "@/api";

/** The props that the pages of each scope receive. */
export interface ScopeProps {
  datacenter: object;
  account: object;
  node: { node: string };
  guest: { guest: Guest };
  storage: { storage: Storage };
  pool: { pool: string };
}
export type Scope = keyof ScopeProps;

export interface PageOf<Props> {
  /** The last segment of the link. */
  id: string;
  title: string;
  icon: LucideIcon;
  /** The position in the menu, which also decides the page's group. */
  order: number;
  visible?: (props: Props) => boolean;
  load: () => Promise<{ default: (props: Props) => ComponentChildren }>;
}

export type Pages = { [S in Scope]?: PageOf<ScopeProps[S]>[] };

const declared = Object.values(import.meta.glob<Pages>("./*/pages.ts", { eager: true, import: "pages" }));

export function pagesFor<S extends Scope>(scope: S, props: ScopeProps[S]): PageOf<ScopeProps[S]>[] {
  return declared
    .flatMap((pages): PageOf<ScopeProps[S]>[] => pages[scope] ?? [])
    .filter((page) => page.visible?.(props) ?? true)
    .sort((a, b) => a.order - b.order);
}
