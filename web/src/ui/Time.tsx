import { signal } from "@preact/signals";
import { dateTime, relativeTime } from "@/lib/format";

const TICK_MS = 30_000;
const tick = signal(0);
setInterval(() => tick.value++, TICK_MS);

/** Unix seconds as a relative time that stays current, with the exact time on hover. */
export function Time({ at, none = "–" }: { at?: number | null; none?: string }) {
  if (!at) return <span class="muted">{none}</span>;
  tick.value;
  return (
    <time dateTime={new Date(at * 1000).toISOString()} title={dateTime(at)}>
      {relativeTime(at - Date.now() / 1000)}
    </time>
  );
}
