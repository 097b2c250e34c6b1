/** Display formats. Missing values are shown as a dash. */
import { language, t } from "@/lib/i18n";

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const DATE_TIME = new Intl.DateTimeFormat(language === "en" ? "sv-SE" : language, {
  dateStyle: language === "en" ? "short" : "medium",
  hourCycle: "h23",
  timeStyle: "medium",
});
const ZONE = new Intl.DateTimeFormat(undefined, { timeZoneName: "short" });

const DECIMAL = new Intl.NumberFormat(language, { maximumFractionDigits: 1, useGrouping: false });

export const compareText = new Intl.Collator(language, { numeric: true }).compare;

/** Return text for matching, without case and accents. Greek capitals have no accents, and users often omit them. */
export const fold = (text: string) => text.toLowerCase().normalize("NFD").replace(/\p{M}/gu, "").replaceAll("ς", "σ");

export function bytes(value?: number): string {
  if (value === undefined) return "–";
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), UNITS.length - 1);
  const scaled = value / 1024 ** power;
  return `${DECIMAL.format(scaled < 100 ? scaled : Math.round(scaled))} ${UNITS[power]}`;
}

export function percent(fraction?: number): string {
  return fraction === undefined
    ? "–"
    : `${DECIMAL.format(fraction < 0.1 ? fraction * 100 : Math.round(fraction * 100))}%`;
}

export function duration(seconds?: number): string {
  if (seconds === undefined) return "–";
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  if (hours >= 24) return t`${Math.floor(hours / 24)} d ${hours % 24} h`;
  if (hours) return t`${hours} h ${minutes % 60} min`;
  return minutes ? t`${minutes} min` : t`${Math.round(seconds)} s`;
}

/** Format Unix seconds in the browser's time zone, followed by that zone. English uses YYYY-MM-DD HH:MM:SS. */
export function dateTime(seconds?: number): string {
  if (!seconds) return "–";
  const zone = ZONE.formatToParts(seconds * 1000).find(({ type }) => type === "timeZoneName");
  return `${DATE_TIME.format(seconds * 1000)} ${zone?.value}`;
}

/** Format the time since Unix seconds, such as "3 h 5 min ago". */
export function ago(seconds: number): string {
  const elapsed = Date.now() / 1000 - seconds;
  return elapsed < 60 ? t`Just now` : t`${duration(elapsed)} ago`;
}

const RELATIVE = new Intl.RelativeTimeFormat(language);
const PERIODS = Object.entries({ year: 31_557_600, month: 2_629_800, day: 86_400, hour: 3600, minute: 60 });

/** Format an offset from now, such as "in 3 hours". A unit is used from two of it, so that rounding loses little. */
export function relativeTime(seconds: number): string {
  if (Math.abs(seconds) < 60) return seconds > 5 ? t`in under a minute` : t`just now`;
  const [unit, length] = PERIODS.find(([, length]) => Math.abs(seconds) >= 2 * length) ?? ["minute", 60];
  return RELATIVE.format(Math.round(seconds / length), unit as Intl.RelativeTimeFormatUnit);
}

export const yesNo = (value: unknown) => (Number(value) ? t`Yes` : t`No`);

export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** Join whole sentences, leaving out those that do not apply. */
export const sentences = (...parts: unknown[]) => parts.filter(Boolean).join(" ");

export const allOf = (items: string[]) => new Intl.ListFormat(language).format(items);
export const anyOf = (items: string[]) => new Intl.ListFormat(language, { type: "disjunction" }).format(items);
export const sequence = (items: string[]) =>
  items.length ? items.reduce((first, next) => t`${first}, then ${next}`) : "";

/** List up to `limit` items, and count the others. */
export function someOf(items: string[], limit: number): string {
  const shown = items.slice(0, limit).join(", ");
  return items.length > limit ? t`${shown} and ${items.length - limit} more` : shown;
}

/** Split a list separated by commas, semicolons or spaces. */
export function splitList(value: unknown): string[] {
  return String(value ?? "")
    .split(/[,;\s]+/)
    .filter(Boolean);
}
