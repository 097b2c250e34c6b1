/** Display formats. Missing values are shown as a dash. */
const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const DATE_TIME = new Intl.DateTimeFormat("sv-SE", { dateStyle: "short", timeStyle: "medium" });
const ZONE = new Intl.DateTimeFormat(undefined, { timeZoneName: "short" });

export const compareText = new Intl.Collator("en", { numeric: true }).compare;

export function bytes(value?: number): string {
  if (value === undefined) return "–";
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), UNITS.length - 1);
  const scaled = value / 1024 ** power;
  return `${Number(scaled.toFixed(scaled < 100 ? 1 : 0))} ${UNITS[power]}`;
}

export function percent(fraction?: number): string {
  return fraction === undefined ? "–" : `${Number((fraction * 100).toFixed(fraction < 0.1 ? 1 : 0))}%`;
}

export function duration(seconds?: number): string {
  if (seconds === undefined) return "–";
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (hours >= 24) return `${Math.floor(hours / 24)} d ${hours % 24} h`;
  if (hours) return `${hours} h ${minutes % 60} min`;
  return minutes ? `${minutes} min` : `${Math.round(seconds)} s`;
}

/** Format Unix seconds as YYYY-MM-DD HH:MM:SS in the browser's time zone, followed by that zone. */
export function dateTime(seconds?: number): string {
  if (!seconds) return "–";
  const zone = ZONE.formatToParts(seconds * 1000).find(({ type }) => type === "timeZoneName");
  return `${DATE_TIME.format(seconds * 1000)} ${zone?.value}`;
}

/** Format the time since Unix seconds, such as "3 h 5 min ago". */
export function ago(seconds: number): string {
  const elapsed = Date.now() / 1000 - seconds;
  return elapsed < 60 ? "Just now" : `${duration(elapsed)} ago`;
}

export const yesNo = (value: unknown) => (Number(value) ? "Yes" : "No");
export const plural = (count: number, noun: string) => `${count.toLocaleString("en")} ${noun}${count === 1 ? "" : "s"}`;
export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** Split a list separated by commas, semicolons or spaces. */
export function splitList(value: unknown): string[] {
  return String(value ?? "")
    .split(/[,;\s]+/)
    .filter(Boolean);
}
