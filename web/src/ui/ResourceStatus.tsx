/** The true state of a guest, node or storage, with its problems. */

import { TriangleAlert } from "lucide-preact";
import type { Resource } from "@/api";
import { msgid, plural } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { resourceLink } from "@/state";
import { type HealthProblem, problemsOf, stateOf } from "@/state/health";
import { Badge, statusTone } from "./display";
import type { Tone } from "./toasts";
import "@/styles/health.css";

// The state already says these.
const STATE_KINDS = /^(guest-paused|guest-crashed|node-offline|node-maintenance|storage-unavailable)$/;
const MAX_BADGES = 2;

const stateTone = (state: string): Tone =>
  /^(crashed|unavailable|node_offline)$/.test(state) ? "error" : statusTone(state);

const openProblems = (resource: Resource) =>
  problemsOf(resource).filter(({ kind, acknowledgement }) => !acknowledgement && !STATE_KINDS.test(kind));

export function problemTone({ severity, acknowledgement }: HealthProblem): Tone {
  if (acknowledgement) return "neutral";
  return severity === "error" || severity === "warning" ? severity : "info";
}

/** The colour of an object's dot: that of its worst problem, or else of its state. */
export function resourceTone(resource: Resource): Tone {
  const tones = [stateTone(stateOf(resource)), ...problemsOf(resource).map(problemTone)];
  return (["error", "warning"] as const).find((tone) => tones.includes(tone)) ?? tones[0];
}

/** The state and the problems in words, for a tooltip. */
export function resourceTitle(resource: Resource): string {
  return [
    stateLabel(stateOf(resource)).toLocaleLowerCase(),
    ...new Set(openProblems(resource).map(({ title }) => title)),
  ].join("; ");
}

/** `compact` shows all problems as one small badge, for a table cell. */
export function ResourceStatus({ resource, compact }: { resource: Resource; compact?: boolean }) {
  const state = stateOf(resource);
  const problems = openProblems(resource);
  const titles = [...new Set(problems.map(({ title }) => title))];
  const badges =
    compact || titles.length > MAX_BADGES
      ? [problems]
      : titles.map((title) => problems.filter((problem) => problem.title === title));
  return (
    <span class="resource-status">
      <Badge tone={stateTone(state)}>{stateLabel(state)}</Badge>
      {problems.length > 0 &&
        badges.map((group) => {
          const label =
            badges.length === titles.length ? group[0].title : plural(group.length, msgid`# problem`, `# problems`);
          return (
            <a
              key={label}
              class={`badge ${problemTone(group[0])}`}
              href={resourceLink(resource)}
              aria-label={
                compact ? `${plural(group.length, msgid`# problem`, `# problems`)}: ${titles.join(", ")}` : undefined
              }
              title={group.map(({ cause }) => cause).join("\n")}
            >
              <TriangleAlert />
              {compact ? group.length : label}
            </a>
          );
        })}
    </span>
  );
}
