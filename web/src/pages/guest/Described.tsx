/** Guest options as text and chips, with a switch to the config file's syntax. */

import type { ComponentChildren } from "preact";
import { compareText } from "@/lib/format";
import { jt, t } from "@/lib/i18n";
import { preference } from "@/state/preferences";
import { Badge, Facts, Tags } from "@/ui";
import type { Config } from "./config";
import { asSentence, type Description, describeOption, optionLabel } from "./describe";

export const showsRaw = preference<"yes" | "no">("raw-config", "no");

export function RawToggle() {
  return (
    <label class="inline raw-toggle">
      <input
        type="checkbox"
        checked={showsRaw.value === "yes"}
        onChange={(event) => {
          showsRaw.value = event.currentTarget.checked ? "yes" : "no";
        }}
      />
      {t`Raw text`}
    </label>
  );
}

export function Described({ text, chips = [], areTags, isRaw, empty }: Description & { empty?: string }) {
  if (!text && !chips.length) return <span class="muted">{empty}</span>;
  if (areTags)
    return (
      <span class="described">
        <Tags tags={chips.join(";")} />
      </span>
    );
  return (
    <span class="described">
      {text && (isRaw ? <code>{text}</code> : <span>{text}</span>)}
      {chips.map((chip) => (
        <>
          {" "}
          <Badge>{chip}</Badge>
        </>
      ))}
    </span>
  );
}

/** Options that Kvorum maintains and that say nothing about the guest. */
const INTERNAL = /^(digest|meta|snaptime|snapstate)$/;
const keysOf = (...configs: Config[]) =>
  Object.keys(Object.assign({}, ...configs))
    .filter((key) => !INTERNAL.test(key))
    .sort(compareText);

/** A whole config, such as that of a snapshot. */
export function ConfigFacts({ config }: { config: Config }) {
  const entries = keysOf(config)
    .filter((key) => config[key] !== "")
    .map((key) =>
      showsRaw.value === "yes"
        ? [key, <Described text={String(config[key])} isRaw />]
        : [optionLabel(key, config[key]), <Described {...describeOption(key, config[key])} empty={t`None`} />],
    );
  return (
    <>
      <RawToggle />
      <Facts items={Object.fromEntries(entries)} />
    </>
  );
}

function Change({ name, before, after }: { name: string; before: unknown; after: unknown }) {
  const label = <strong>{optionLabel(name, after ?? before)}</strong>;
  const words = [before, after].map((value) => describeOption(name, value));
  // A disk that moved within its storage, for example, reads the same in words.
  const isAlike = asSentence(words[0]) === asSentence(words[1]);
  const [old, now] = [before, after].map((value, at) => (
    <Described {...(isAlike ? { text: String(value ?? ""), isRaw: true } : words[at])} empty={t`the default`} />
  ));
  if (before === undefined) return <li>{jt`${label} was added: ${now}`}</li>;
  if (after === undefined) return <li>{jt`${label} was removed: ${old}`}</li>;
  return <li>{jt`${label} changed from ${old} to ${now}`}</li>;
}

/** The differences between two configs as sentences. `children` is the raw view, which also shows other changes. */
export function Changes({ before, after, children }: { before: Config; after: Config; children: ComponentChildren }) {
  const changed = keysOf(before, after).filter((key) => String(before[key] ?? "") !== String(after[key] ?? ""));
  if (showsRaw.value === "yes" || !changed.length) return <>{children}</>;
  return (
    <ul class="changes">
      {changed.map((key) => (
        <Change key={key} name={key} before={before[key]} after={after[key]} />
      ))}
    </ul>
  );
}
