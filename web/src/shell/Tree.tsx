import { computed, signal } from "@preact/signals";
import { ChevronRight, Lock } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { splitList } from "@/lib/format";
import { t } from "@/lib/i18n";
import { link, navigate, resources, route } from "@/state";
import { preference } from "@/state/preferences";
import { classes, Name, openContextMenu, ResourceIcon, Segmented, Tags } from "@/ui";
import { useVirtual } from "@/ui/useVirtual";
import { menuOf } from "./resourceActions";
import { Splitter } from "./Splitter";
import { type TreeRow, treeRows, VIEWS, type View } from "./treeRows";

const ROW_HEIGHT = matchMedia("(pointer: coarse)").matches ? 36 : 26;
const width = preference<string>("tree.width", "264");
const view = preference<View>("tree", "nodes");
const collapsed = signal(new Set<string>());
const visibleRows = computed(() => treeRows(view.value, collapsed.value));

function toggle({ key }: TreeRow) {
  const next = new Set(collapsed.value);
  if (!next.delete(key)) next.add(key);
  collapsed.value = next;
}

/** Return a row's link. Moving between guests or between nodes keeps the current page. */
function target({ href }: TreeRow): string | undefined {
  const [scope, , page] = route.value;
  return page && ["guest", "node"].includes(scope) && href?.startsWith(link(scope)) ? `${href}/${page}` : href;
}

export function Tree({ onNavigate }: { onNavigate: () => void }) {
  const rows = visibleRows.value;
  const scroller = useRef<HTMLDivElement>(null);
  const virtual = useVirtual(scroller, rows.length, ROW_HEIGHT);
  const [cursorKey, setCursorKey] = useState("");
  const cursor = Math.max(
    0,
    rows.findIndex((row) => row.key === cursorKey),
  );
  const current = `${route.value.length ? link(...route.value) : link("datacenter")}/`;
  const isSelected = (row: TreeRow) =>
    current.startsWith(`${row.href}/`) ||
    (row.isShared === true && route.value[0] === "storage" && route.value[2] === row.label);

  function moveTo(index: number) {
    if (!rows[index]) return;
    setCursorKey(rows[index].key);
    virtual.scrollTo(index);
  }

  useEffect(() => {
    if (!isSelected(rows[cursor])) moveTo(rows.findIndex(isSelected));
  }, [current, rows.length > 1]);

  function activate(row: TreeRow) {
    const href = target(row);
    setCursorKey(row.key);
    if (!href) return toggle(row);
    navigate(href);
    onNavigate();
  }

  function onClick(event: MouseEvent, row: TreeRow) {
    if (event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    if (row.expanded !== undefined && (event.target as Element).closest(".expander")) toggle(row);
    else activate(row);
  }

  function showMenu(event: Event, index: number) {
    const { key, label, resource } = rows[index];
    if (!resource && key !== "datacenter") return;
    setCursorKey(key);
    const element = document.getElementById(`tree-${index}`) ?? (event.currentTarget as Element);
    // The menu follows the object's state while it is open.
    function actions() {
      const latest = resources.value?.find(({ id }) => id === resource?.id);
      return resource && !latest ? [] : menuOf(latest);
    }
    openContextMenu(event, element, label, actions);
  }

  function onKeyDown(event: KeyboardEvent) {
    if (event.key === "ContextMenu" || (event.key === "F10" && event.shiftKey)) return showMenu(event, cursor);
    const row = rows[cursor];
    const handler = {
      ArrowDown: () => moveTo(cursor + 1),
      ArrowUp: () => moveTo(cursor - 1),
      ArrowRight: () => (row.expanded === false ? toggle(row) : moveTo(cursor + 1)),
      ArrowLeft: () =>
        row.expanded ? toggle(row) : moveTo(rows.slice(0, cursor).findLastIndex((other) => other.level < row.level)),
      Home: () => moveTo(0),
      End: () => moveTo(rows.length - 1),
      Enter: () => activate(row),
    }[event.key];
    if (handler) event.preventDefault();
    handler?.();
  }

  function renderRow(index: number) {
    const row = rows[index];
    return (
      <a
        key={row.key}
        id={`tree-${index}`}
        role="treeitem"
        tabIndex={-1}
        href={target(row)}
        class={classes(index === cursor && "cursor", row.resource?.status === "stopped" && "dimmed")}
        aria-label={[row.label, ...splitList(row.resource?.tags)].join(" ")}
        aria-level={row.level}
        aria-expanded={row.expanded}
        aria-selected={isSelected(row)}
        onClick={(event) => onClick(event, row)}
        onContextMenu={(event) => showMenu(event, index)}
      >
        {row.level > 1 && <span class="expander">{row.expanded !== undefined && <ChevronRight />}</span>}
        {row.resource ? <ResourceIcon resource={row.resource} /> : row.icon && <row.icon />}
        {row.isTag ? <Tags tags={row.label} /> : <Name text={row.label} />}
        {row.resource?.lock && <Lock />}
        {row.resource?.tags && <Tags tags={row.resource.tags} inTree />}
      </a>
    );
  }

  return (
    <nav
      class="sidebar"
      aria-label={t`Resources`}
      style={{ "--size": `${width.value}px`, "--row-height": `${ROW_HEIGHT}px` }}
    >
      <Segmented
        label={t`Group by`}
        options={VIEWS}
        value={view.value}
        onChange={(value) => {
          view.value = value;
        }}
      />
      <div
        ref={scroller}
        role="tree"
        aria-label={t`Resources`}
        tabIndex={0}
        aria-activedescendant={virtual.indexes.includes(cursor) ? `tree-${cursor}` : undefined}
        onKeyDown={onKeyDown}
      >
        <div style={{ paddingTop: virtual.before, paddingBottom: virtual.after }}>{virtual.indexes.map(renderRow)}</div>
      </div>
      <Splitter label={t`Width of the tree`} size={width} edge="right" min={220} max={Math.round(innerWidth / 2)} />
    </nav>
  );
}
