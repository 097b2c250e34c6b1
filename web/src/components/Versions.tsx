import { diffLines } from "diff";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import type { Row } from "@/api";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { type Action, Badge, Button, Card, Empty, Segmented } from "@/ui";

export type Version = Row<"/cluster/history/versions">;

const MODES = { change: t`This change`, since: t`Changes since` };
const CONTEXT_LINES = 3;
const DIFF_TIMEOUT_MS = 500;

/** Unchanged lines, with the middle of a long run folded. */
function Unchanged({ text }: { text: string }) {
  const [expanded, setExpanded] = useState(false);
  const lines = text.split("\n");
  const folded = lines.length - 2 * CONTEXT_LINES;
  if (expanded || folded < CONTEXT_LINES) return <span>{text}</span>;
  return (
    <>
      <span>{lines.slice(0, CONTEXT_LINES).join("\n")}</span>
      <button type="button" class="info" onClick={() => setExpanded(true)}>{t`Show ${folded} unchanged lines`}</button>
      <span>{lines.slice(-CONTEXT_LINES).join("\n")}</span>
    </>
  );
}

export function Diff({ before, after }: { before: string; after: string }) {
  const parts = diffLines(before, after, { timeout: DIFF_TIMEOUT_MS });
  if (!parts) return <Empty>{t`The difference is too large to show.`}</Empty>;
  return (
    <pre class="diff">
      {parts.map(({ added, removed, value }) => {
        const text = value.replace(/\n$/, "").replace(/^/gm, added ? "+ " : removed ? "- " : "  ");
        return added ? (
          <ins class="ok">{text}</ins>
        ) : removed ? (
          <del class="error">{text}</del>
        ) : (
          <Unchanged key={text} text={text} />
        );
      })}
    </pre>
  );
}

/** A file's versions, newest first, with the diff of the selected one. */
export function Versions({
  versions,
  restore,
  toolbar,
  compare = (before, after) => <Diff before={before?.content ?? ""} after={after.content} />,
}: {
  versions: Version[];
  restore: (version: Version) => Omit<Action, "label">;
  toolbar?: ComponentChildren;
  /** Show what differs between two versions. The first version has no `before`. */
  compare?: (before: Version | undefined, after: Version) => ComponentChildren;
}) {
  const [index, setIndex] = useState<number>();
  const [mode, setMode] = useState<keyof typeof MODES>("change");
  const position = Math.max(
    0,
    versions.findIndex((version) => version.index === index),
  );
  const selected = versions.at(position);
  if (!selected)
    return (
      <Card>
        <Empty>{t`No versions are recorded.`}</Empty>
      </Card>
    );
  const action = restore(selected);
  return (
    <div class="versions">
      <Card title={t`Versions`} flush>
        <div class="version-list">
          {versions.map((version) => (
            <button
              key={version.index}
              type="button"
              aria-pressed={version === selected}
              onClick={() => setIndex(version.index)}
            >
              <span>
                {dateTime(version.time)} {version === versions[0] && <Badge tone="ok">{t`Current`}</Badge>}
              </span>
              <small>{[version.author, version.reason].filter(Boolean).join(": ")}</small>
            </button>
          ))}
        </div>
      </Card>
      <Card
        title={t`Version ${selected.index}`}
        flush
        toolbar={
          <>
            {toolbar}
            <Segmented label={t`Compare`} options={MODES} value={mode} onChange={setMode} />
            <Button
              label={t`Restore`}
              primary
              {...action}
              disabled={action.disabled || (!position && t`This is the current version`)}
            />
          </>
        }
      >
        {mode === "change" ? compare(versions[position + 1], selected) : compare(selected, versions[0])}
      </Card>
    </div>
  );
}
