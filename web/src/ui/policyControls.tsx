/** Form controls for a job's schedule and retention. */

import { useRef } from "preact/hooks";
import { type Result, useApi } from "@/api";
import { capitalize, plural } from "@/lib/format";
import { formatProperties, parseProperties } from "@/lib/properties";
import { Options, typed, useSettled } from "./controls";
import type { ControlProps } from "./fields";
import { isChecked, labelled, toChoice } from "./fields";
import { escapeItem, group, unescapeItem } from "./listControls";

/** The retention rules in the order in which they apply, with the period of each. */
const PERIODS = { last: "", hourly: "hour", daily: "day", weekly: "week", monthly: "month", yearly: "year" };

const SCHEDULES = {
  "*/30": "Every 30 minutes",
  hourly: "Every hour",
  "*/2:00": "Every two hours",
  "21:00": "Every day at 21:00",
  "2,22:30": "Every day at 02:30 and 22:30",
  "mon..fri 2:30": "Monday to Friday at 02:30",
  "sun 1:00": "Every Sunday at 01:00",
  "sat *-1..7 15:00": "The first Saturday of the month at 15:00",
  monthly: "The first day of the month",
  yearly: "The first day of the year",
};
const RUN_TIME = new Intl.DateTimeFormat("en-GB", {
  weekday: "short",
  day: "numeric",
  month: "short",
  year: "numeric",
  hour: "2-digit",
  minute: "2-digit",
  timeZoneName: "short",
});

function retentionText(rules: Record<string, string>): string {
  const parts = Object.entries(PERIODS).flatMap(([rule, period]) => {
    const count = Number(rules[`keep-${rule}`]);
    if (!(count > 0)) return [];
    return period ? `one for each of ${plural(count, period)}` : `the last ${plural(count, "backup")}`;
  });
  if (parts.length) return `Keeps ${parts.join(", then ")}.`;
  return Object.values(rules).length && Object.values(rules).every((count) => count === "0")
    ? "Keeps all backups."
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
      {Object.keys(PERIODS).map((rule) => (
        <label key={rule}>
          <small>{capitalize(rule)}</small>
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
          Keep all backups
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
  const problem = error?.replace(/^schedule: /, "") ?? (data?.length === 0 && "This schedule never runs.");
  // The space keeps the height while the runs load.
  const runs = data
    ? `Next runs: ${data.map(({ timestamp }) => RUN_TIME.format(timestamp * 1000)).join("; ")}`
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
          aria-label="Preset"
          disabled={field.readOnly}
          value={presets.some(({ value }) => value === text) ? text : ""}
          onChange={(event) => onChange(event.currentTarget.value)}
        >
          <option value="" disabled>
            {text ? "Custom" : "Choose a preset"}
          </option>
          <Options choices={presets} />
        </select>
        <input {...typed(props)} value={text} onInput={(event) => onChange(event.currentTarget.value)} />
      </div>
      {!props.invalid && <NextRuns schedule={settled.trim()} />}
    </>
  );
}
