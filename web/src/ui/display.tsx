/** Small presentational components. */

import { Check, CircleAlert, CircleCheck, Copy, Info, TriangleAlert } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Query } from "@/api";
import { percent } from "@/lib/format";
import { t } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { Button } from "./Button";
import { Problem } from "./Problem";
import type { Tone } from "./toasts";

interface Parent {
  children?: ComponentChildren;
}

export function Card({
  title,
  toolbar,
  flush,
  children,
}: Parent & { title?: string; toolbar?: ComponentChildren; flush?: boolean }) {
  return (
    <section class="card" aria-label={title}>
      {(title || toolbar) && (
        <div class="card-header">
          {title && <h2>{title}</h2>}
          <div class="toolbar">{toolbar}</div>
        </div>
      )}
      {flush ? children : <div class="card-body">{children}</div>}
    </section>
  );
}

const NOTICE_ICONS = { ok: CircleCheck, warning: TriangleAlert, error: CircleAlert, info: Info, neutral: Info };

/** A message. An error or warning that is one string is shown as a `Problem`. */
export function Notice({ tone = "info", children }: Parent & { tone?: Tone }) {
  const Icon = NOTICE_ICONS[tone];
  const isProblem = typeof children === "string" && (tone === "error" || tone === "warning");
  return (
    <div class={`notice ${tone}`} role={tone === "error" ? "alert" : undefined}>
      <Icon />
      <div>{isProblem ? <Problem text={children} /> : children}</div>
    </div>
  );
}

export function Badge({ tone = "neutral", children }: Parent & { tone?: Tone }) {
  return <span class={`badge ${tone}`}>{children}</span>;
}

export function statusTone(status = ""): Tone {
  if (/^(running|online|available|started|active|enabled|ok)$/.test(status)) return "ok";
  if (/^(offline|error|failed|failure|fence|fenced)$/.test(status)) return "error";
  return /^(stopped|disabled|ignored|template|idle|skipped)$/.test(status) ? "neutral" : "warning";
}

export function Status({ value = "unknown" }: { value?: string }) {
  return <Badge tone={statusTone(value)}>{stateLabel(value)}</Badge>;
}

export function Empty({ children }: Parent) {
  return <div class="empty">{children}</div>;
}

export function Loading() {
  return (
    <div class="empty" aria-busy="true">
      <span class="spinner" /> {t`Loading…`}
    </div>
  );
}

/** Render a query's data, or its loading or error state. */
export function Loaded<T>({ query, children }: { query: Query<T>; children: (data: T) => ComponentChildren }) {
  return (
    <>
      {query.error && <Notice tone="error">{query.error}</Notice>}
      {query.data !== undefined ? children(query.data) : !query.error && <Loading />}
    </>
  );
}

/** A list of labelled values. Empty values are omitted. */
export function Facts({ items }: { items: Record<string, ComponentChildren> }) {
  const present = Object.entries(items).filter(([, value]) => value || value === 0);
  return (
    <dl class="facts">
      {present.map(([label, value]) => (
        <div key={label}>
          <dt>{label}</dt>
          <dd>{value}</dd>
        </div>
      ))}
    </dl>
  );
}

function Bar({ fraction }: { fraction: number }) {
  const tone = fraction > 0.9 ? "error" : fraction > 0.8 ? "warning" : "info";
  return (
    <span class={`bar ${tone}`}>
      <span style={{ width: `${Math.min(fraction, 1) * 100}%` }} />
    </span>
  );
}

/** A usage bar for a table cell. */
export function Usage({ used, total = 1 }: { used?: number; total?: number }) {
  if (used === undefined || !total) return <span class="muted">–</span>;
  return (
    <span class="usage">
      <Bar fraction={used / total} />
      {percent(used / total)}
    </span>
  );
}

/** A headline figure. Put several in `<div class="stats">`. */
export function Stat({
  label,
  value,
  detail,
  fraction,
}: {
  label: string;
  value?: ComponentChildren;
  detail?: string;
  fraction?: number;
}) {
  const known = Number.isFinite(fraction) ? fraction : undefined;
  return (
    <div class="card stat">
      <span class="muted">{label}</span>
      <strong>{value ?? percent(known)}</strong>
      {known !== undefined && <Bar fraction={known} />}
      <small>{detail}</small>
    </div>
  );
}

/** Monospaced text with a copy button. */
export function Copyable({ text }: { text: string }) {
  const [copied, setCopied] = useState("");
  const copy = () => navigator.clipboard.writeText(text).then(() => setCopied(text));
  return (
    <div class="copyable">
      <code>{text}</code>
      <Button label={t`Copy`} icon={copied === text ? Check : Copy} iconOnly run={copy} />
    </div>
  );
}

/** A row of buttons that selects one of a few values. */
export function Segmented<T extends string>({
  label,
  options,
  value,
  onChange,
}: {
  label: string;
  /** The label of each value. */
  options: Record<T, string>;
  value: T;
  onChange: (value: T) => void;
}) {
  return (
    <fieldset class="segmented" aria-label={label}>
      {(Object.keys(options) as T[]).map((option) => (
        <button key={option} type="button" aria-pressed={option === value} onClick={() => onChange(option)}>
          {options[option]}
        </button>
      ))}
    </fieldset>
  );
}
