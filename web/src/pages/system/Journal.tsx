import { ArrowUp } from "lucide-preact";
import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { get, type Params, url, useApi, useQuery } from "@/api";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Button, Card, Loaded } from "@/ui";
import { journalFilter } from "./journalFilter";
import { withoutSystemd } from "./systemd";
import "./journal.css";

/** A journal entry, or a marker if it has a type `ty`. */
interface Item {
  ty?: string;
  c?: string;
  names?: string[];
  t?: number;
  id?: string;
  pid?: number;
  p?: number;
  msg?: string;
}
/** Entries that were read together, with the cursors of the first and the last. */
interface Batch {
  first: string;
  last: string;
  items: Item[];
}

const PAGE = 500;
/** Following drops older lines beyond this number. */
const KEPT = 5000;
const POLL_MS = 2000;
const KERNEL = "kernel";
const PRIORITIES = { "": t`All priorities`, 3: t`Errors`, 4: t`Warnings and errors`, 6: t`All but debug` };

async function read(path: string, params: Params): Promise<Batch[]> {
  const items = await get<Item[]>(path, { ...params, structured: true, lastentries: PAGE });
  const [first, last] = items.flatMap(({ c }) => c ?? []);
  return first ? [{ first, last, items: items.filter(({ t }) => t) }] : [];
}

const count = (batches: Batch[]) => batches.reduce((sum, { items }) => sum + items.length, 0);

function Lines({ items }: Batch) {
  return useMemo(
    () => (
      <div>
        {items.map(({ ty, t: time = 0, id, pid, p = 6, msg }, index) => (
          <div key={index} class={p <= 3 ? "error" : p === 4 ? "warning" : undefined}>
            <span class="muted">{dateTime(time / 1e6)}</span>{" "}
            {ty === "reboot" ? t`-- Reboot --` : `${id ?? ""}${pid ? `[${pid}]` : ""}: ${msg}`}
          </div>
        ))}
      </div>
    ),
    [items],
  );
}

function Entries({ path, params, isFollowing }: { path: string; params: Params; isFollowing: boolean }) {
  const [batches] = useState<Batch[]>([]);
  const [hasOlder, setHasOlder] = useState(false);
  const [olderReads, setOlderReads] = useState(0);
  const box = useRef<HTMLDivElement>(null);
  const isAtEnd = useRef(true);
  const distanceToEnd = useRef(0);

  async function readNewer() {
    const startcursor = batches.at(-1)?.last;
    const found = await read(path, { ...params, startcursor });
    // Switching Follow starts a second query, which may have read the same entries.
    if (startcursor !== batches.at(-1)?.last) return {};
    batches.push(...found);
    if (!startcursor) setHasOlder(count(found) >= PAGE);
    while (isAtEnd.current && count(batches) > KEPT) setHasOlder(Boolean(batches.shift()));
    return {};
  }

  async function readOlder() {
    const endcursor = batches[0].first;
    const found = await read(path, { ...params, until: undefined, endcursor });
    if (endcursor !== batches[0].first) return;
    distanceToEnd.current = (box.current?.scrollHeight ?? 0) - (box.current?.scrollTop ?? 0);
    isAtEnd.current = false;
    batches.unshift(...found);
    setHasOlder(count(found) >= PAGE);
    setOlderReads((reads) => reads + 1);
  }

  const query = useQuery(path, readNewer, { live: false, pollMs: isFollowing ? POLL_MS : undefined });
  useLayoutEffect(() => {
    if (isAtEnd.current) box.current?.scrollTo(0, box.current.scrollHeight);
  }, [query.data]);
  useLayoutEffect(() => box.current?.scrollTo(0, box.current.scrollHeight - distanceToEnd.current), [olderReads]);

  function onScroll({ currentTarget: element }: { currentTarget: HTMLElement }) {
    isAtEnd.current = element.scrollHeight - element.scrollTop - element.clientHeight < 20;
  }

  return (
    withoutSystemd(query.error) || (
      <Loaded query={query}>
        {() => (
          // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll
          <div ref={box} class="log journal" role="log" aria-live="off" tabIndex={0} onScroll={onScroll}>
            {hasOlder && <Button label={t`Show older entries`} icon={ArrowUp} run={readOlder} />}
            {batches.map((batch) => (
              <Lines key={batch.first} {...batch} />
            ))}
            {batches.length === 0 && t`No entries match.`}
          </div>
        )}
      </Loaded>
    )
  );
}

export default function Journal({ node }: { node: string }) {
  const path = url`/nodes/${node}/journal`;
  const filter = journalFilter.value;
  const [isFollowing, setFollowing] = useState(true);
  const known = useApi<Item[]>(path, { structured: true, units: true, lastentries: 1 }, { live: false });
  const units = known.data?.flatMap(({ names }) => names ?? []).filter((name) => name.endsWith(".service")) ?? [];
  // The inputs keep their own text until it is committed, so that polling does not reset it.
  const bind = (name: keyof typeof filter) => ({
    defaultValue: filter[name],
    onChange: ({ currentTarget }: { currentTarget: { value: string } }) => {
      journalFilter.value = { ...journalFilter.value, [name]: currentTarget.value.trim() };
    },
  });
  const params = {
    [filter.unit === KERNEL ? "kernel" : "unit"]: filter.unit === KERNEL || filter.unit || undefined,
    priority: filter.priority || undefined,
    search: filter.search || undefined,
    until: filter.until ? Math.max(1, Math.floor(Date.parse(filter.until) / 1000) + 60) : undefined,
  };
  return (
    <Card title={t`Journal`}>
      <div class="toolbar journal-filters">
        <input type="search" aria-label={t`Search`} placeholder={t`Search`} {...bind("search")} />
        <input type="search" aria-label={t`Unit`} placeholder={t`All units`} list="journal-units" {...bind("unit")} />
        <datalist id="journal-units">
          {[KERNEL, "kvorum-*", ...units].map((unit) => (
            <option key={unit} value={unit} />
          ))}
        </datalist>
        <select aria-label={t`Priority`} value={filter.priority} onChange={bind("priority").onChange}>
          {Object.entries(PRIORITIES)
            .sort()
            .map(([value, label]) => (
              <option key={value} value={value}>
                {label}
              </option>
            ))}
        </select>
        <label>
          {t`Until`} <input type="datetime-local" {...bind("until")} />
        </label>
        <label>
          <input
            type="checkbox"
            checked={isFollowing && !filter.until}
            disabled={Boolean(filter.until)}
            onChange={() => setFollowing(!isFollowing)}
          />{" "}
          {t`Follow`}
        </label>
      </div>
      <Entries
        key={path + JSON.stringify(params)}
        path={path}
        params={params}
        isFollowing={isFollowing && !filter.until}
      />
    </Card>
  );
}
