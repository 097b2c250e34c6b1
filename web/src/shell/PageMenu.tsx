import { ChevronDown, ChevronRight } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import type { PageOf, Scope } from "@/pages/registry";
import { preference } from "@/state/preferences";
import { classes } from "@/ui";

type Page = Pick<PageOf<never>, "id" | "title" | "icon" | "order">;

/** The headings of the long menus, by the `order` at which each starts. */
const GROUPS: { [S in Scope]?: Record<number, string> } = {
  datacenter: { 20: t`Cluster`, 40: t`Data`, 50: t`Network`, 60: t`Monitoring`, 70: t`Access`, 80: t`Activity` },
  node: { 25: t`Upkeep`, 40: t`Data`, 50: t`Network`, 60: t`System`, 79: t`Activity` },
};
/** A menu of this length needs no headings. */
const UNGROUPED_UP_TO = 8;
const closed = preference<string>("menu.closed", "datacenter/70,datacenter/80");

function toggle(key: string) {
  const keys = new Set(splitList(closed.value));
  if (!keys.delete(key)) keys.add(key);
  closed.value = [...keys].join();
}

interface Props {
  scope: Scope;
  pages: Page[];
  current?: Page;
  href: (id: string) => string;
}

/** The links to an object's pages. On a narrow screen, a short menu is a row and a long one opens from a button. */
export function PageMenu({ scope, pages, current, href }: Props) {
  const menu = useRef<HTMLElement>(null);
  const [isOpen, setOpen] = useState(false);
  const groups = Object.entries((pages.length > UNGROUPED_UP_TO && GROUPS[scope]) || {});
  const groupOf = ({ order }: Page) => groups.findLast(([start]) => Number(start) <= order)?.[0];

  useEffect(() => {
    const reveal = () =>
      menu.current?.querySelector("[aria-current=page]")?.scrollIntoView({ block: "nearest", inline: "center" });
    const observer = new ResizeObserver(reveal);
    if (menu.current) observer.observe(menu.current);
    return () => observer.disconnect();
  }, [scope, current?.id]);

  const renderLink = (page: Page, hidden = false) => (
    <a
      key={page.id}
      href={href(page.id)}
      class={classes(hidden && page !== current && "folded")}
      aria-current={page === current && "page"}
      onClick={() => setOpen(false)}
    >
      <page.icon />
      {page.title}
    </a>
  );

  function renderGroup([start, title]: [string, string]) {
    const members = pages.filter((page) => groupOf(page) === start);
    const key = `${scope}/${start}`;
    const isClosed = splitList(closed.value).includes(key);
    return (
      members.length > 0 && (
        <div key={key}>
          <button type="button" class="page-group" aria-expanded={!isClosed} onClick={() => toggle(key)}>
            {title}
            {isClosed ? <ChevronRight /> : <ChevronDown />}
          </button>
          {members.map((page) => renderLink(page, isClosed))}
        </div>
      )
    );
  }

  return (
    <nav ref={menu} class={classes("page-menu", groups.length && "grouped")} aria-label={t`Pages`}>
      {groups.length > 0 && current && (
        <button type="button" class="button page-picker" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>
          <current.icon />
          <span class="grow">{current.title}</span>
          <ChevronDown />
        </button>
      )}
      <div class="page-links">
        {pages.filter((page) => !groupOf(page)).map((page) => renderLink(page))}
        {groups.map(renderGroup)}
      </div>
    </nav>
  );
}
