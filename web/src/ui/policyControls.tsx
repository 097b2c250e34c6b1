/** Form controls for a job's schedule and retention. */

import { useRef } from "preact/hooks";
import { type Result, useApi } from "@/api";
import { capitalize, sequence } from "@/lib/format";
import { language, msgid, plural, t, verbatim } from "@/lib/i18n";
import { formatProperties, parseProperties } from "@/lib/properties";
import { Options, typed, useSettled } from "./controls";
import type { ControlProps } from "./fields";
import { isChecked, labelled, toChoice } from "./fields";
import { escapeItem, group, unescapeItem } from "./listControls";

/** The retention rules in the order in which they apply, with a label and what each keeps. */
const PERIODS: Record<string, [string, (count: number) => string]> = {
  last: [t`Last`, (count) => plural(count, msgid`the last # backup`, `the last # backups`)],
  hourly: [t`Hourly`, (count) => plural(count, msgid`one for each of # hour`, `one for each of # hours`)],
  daily: [t`Daily`, (count) => plural(count, msgid`one for each of # day`, `one for each of # days`)],
  weekly: [t`Weekly`, (count) => plural(count, msgid`one for each of # week`, `one for each of # weeks`)],
  monthly: [t`Monthly`, (count) => plural(count, msgid`one for each of # month`, `one for each of # months`)],
  yearly: [t`Yearly`, (count) => plural(count, msgid`one for each of # year`, `one for each of # years`)],
};

const SCHEDULES = {
  "*/30": t`Every 30 minutes`,
  hourly: t`Every hour`,
  "*/2:00": t`Every two hours`,
  "21:00": t`Every day at 21:00`,
  "2,22:30": t`Every day at 02:30 and 22:30`,
  "mon..fri 2:30": t`Monday to Friday at 02:30`,
  [verbatim("sun 1:00")]: t`Every Sunday at 01:00`,
  [verbatim("sat *-1..7 15:00")]: t`The first Saturday of the month at 15:00`,
  monthly: t`The first day of the month`,
  yearly: t`The first day of the year`,
};
const RUN_TIME = new Intl.DateTimeFormat(language === "en" ? "en-GB" : language, {
  weekday: "short",
  day: "numeric",
  month: "short",
  year: "numeric",
  hour: "2-digit",
  minute: "2-digit",
  timeZoneName: "short",
});

function retentionText(rules: Record<string, string>): string {
  const parts = Object.entries(PERIODS).flatMap(([rule, [, kept]]) => {
    const count = Number(rules[`keep-${rule}`]);
    return count > 0 ? kept(count) : [];
  });
  if (parts.length) return t`Keeps ${sequence(parts)}.`;
  return Object.values(rules).length && Object.values(rules).every((count) => count === "0")
    ? t`Keeps all backups.`
    : "";
}

export function Retention(props: ControlProps) {
  const { "keep-all": keepAll, ...rules } = parseProperties(props.value);
  const keepsAll = isChecked(keepAll);
  // "Keep all" excludes the other rules. They return when it is switched off again.
  const replaced = useRef("");
  function toggleAll() {
    props.onChange(keepsAll ? replaced.current : "keep-all=1");
    replaced.current = formatProperties(rules);
  }
  return (
    <fieldset {...group(props)} class="retention">
      {Object.entries(PERIODS).map(([rule, [label]]) => (
        <label key={rule}>
          <small>{label}</small>
          <input
            inputMode="numeric"
            autocomplete="off"
            disabled={keepsAll}
            value={unescapeItem(rules[`keep-${rule}`])}
            onInput={({ currentTarget: { value } }) =>
              props.onChange(formatProperties({ ...rules, [`keep-${rule}`]: escapeItem(value) }))
            }
          />
        </label>
      ))}
      <div>
        <label class="inline">
          <input type="checkbox" checked={keepsAll} onChange={toggleAll} />
          {t`Keep all backups`}
        </label>
        <small>{retentionText(rules)}</small>
      </div>
    </fieldset>
  );
}

function NextRuns({ schedule }: { schedule: string }) {
  const { data, error } = useApi<Result<"/cluster/jobs/schedule-analyze">>(
    schedule ? "/cluster/jobs/schedule-analyze" : null,
    { schedule, iterations: 3 },
    { live: false },
  );
  const problem = error?.replace(/^schedule: /, "") ?? (data?.length === 0 && t`This schedule never runs.`);
  // The space keeps the height while the runs load.
  const runs = data
    ? t`Next runs: ${data.map(({ timestamp }) => RUN_TIME.format(timestamp * 1000)).join("; ")}`
    : "\u00a0";
  return <small class={problem ? "field-warning warning" : undefined}>{problem ? capitalize(problem) : runs}</small>;
}

export function Schedule(props: ControlProps) {
  const { field, choices, onChange } = props;
  const text = String(props.value ?? "");
  const presets = field.options ? choices : labelled(SCHEDULES).map(toChoice);
  const settled = useSettled(text);
  return (
    <>
      <div class="schedule">
        <select
          aria-label={t`Preset`}
          disabled={field.readOnly}
          value={presets.some(({ value }) => value === text) ? text : ""}
          onChange={(event) => onChange(event.currentTarget.value)}
        >
          <option value="" disabled>
            {text ? t`Custom` : t`Choose a preset`}
          </option>
          <Options choices={presets} />
        </select>
        <input {...typed(props)} value={text} onInput={(event) => onChange(event.currentTarget.value)} />
      </div>
      {!props.invalid && <NextRuns schedule={settled.trim()} />}
    </>
  );
}
