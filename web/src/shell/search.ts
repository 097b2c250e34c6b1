/** Finds resources, pages and actions in what the browser already knows. */

import { computed } from "@preact/signals";
import type { LucideIcon } from "lucide-preact";
import type { Resource } from "@/api";
import { fold } from "@/lib/format";
import { t } from "@/lib/i18n";
import { stateLabel } from "@/lib/states";
import { pagesFor } from "@/pages/registry";
import { guests, link, nodes, pools, resourceLink, resourceName, route, storages } from "@/state";
import { stateOf } from "@/state/health";
import type { Action } from "@/ui";
import { actionsOf, pagesOf } from "./resourceActions";
import { CONTENTS } from "./searchIndex";

export const MAX_RESULTS = 20;
const MAX_SUBJECTS = 3;

/** A page or an action. */
export interface Command {
  label: string;
  /** The object to which it belongs. */
  subject: string;
  icon?: LucideIcon;
  href?: string;
  action?: Action;
}

/** Other words under which users look for an action. */
const KEYWORDS: Record<string, string> = {
  [t`Back up now`]: "backup",
  [t`Shut down`]: "shutdown",
  [t`Pause`]: "suspend",
  [t`Delete`]: t`remove destroy`,
  [t`Create virtual machine`]: t`new vm`,
  [t`Create container`]: t`new ct lxc`,
};

/** The API's word for the state, and the one that the user sees. */
const statesOf = (resource: Resource) => (resource.status ? [resource.status, stateLabel(stateOf(resource))] : []);

const index = computed(() =>
  [...nodes.value, ...guests.value, ...storages.value, ...pools.value].map((resource) => ({
    resource,
    text: fold(
      ` ${[resourceName(resource), resource.node, resource.tags, resource.pool, ...statesOf(resource)].join(" ")} `,
    ),
  })),
);

export const wordsOf = (query: string) => fold(query).split(/\s+/).filter(Boolean);

/** Find the resources that contain every word. Whole-word matches come first. */
export function findResources(words: string[]): Resource[] {
  const found = index.value.filter(({ text }) => words.every((word) => text.includes(word)));
  const exact = found.filter(({ text }) => text.includes(` ${words[0]} `));
  return [...new Set([...exact.slice(0, MAX_RESULTS), ...found.slice(0, MAX_RESULTS)])]
    .slice(0, MAX_RESULTS)
    .map(({ resource }) => resource);
}

/** Return true if each word starts a word of the texts. */
function startsWords(words: string[], ...texts: (string | undefined)[]): boolean {
  const text = fold(` ${texts.join(" ")}`);
  return words.every((word) => text.includes(` ${word}`));
}

/** Find the pages and, if `withActions`, the available actions of a resource or of the datacenter. */
function commandsOf(resource: Resource | undefined, words: string[], withActions: boolean): Command[] {
  const subject = resource ? resourceName(resource) : t`Datacenter`;
  return [
    ...pagesOf(resource)
      .filter(({ id, title }) => startsWords(words, title, id, CONTENTS[id]))
      .map(({ title, icon, href }) => ({ label: title, subject, icon, href })),
    ...(withActions ? actionsOf(resource) : [])
      .filter(({ label, disabled }) => !disabled && label !== t`Console` && startsWords(words, label, KEYWORDS[label]))
      .map((action) => ({ label: action.label, subject, icon: action.icon, action })),
  ];
}

/**
 * Find pages and actions. Words at either end may name their object, as in "web snapshot" or "reboot 100". Without one,
 * actions apply only to the open object, so that Enter cannot act on a guest that the user has not chosen.
 */
export function findCommands(words: string[]): Command[] {
  if (!words.length) return [];
  const here = `${link(...route.value)}/`;
  const open = index.value.find(({ resource }) => here.startsWith(`${resourceLink(resource)}/`))?.resource;
  const named = words.slice(1).flatMap((_, position) => {
    const [head, tail] = [words.slice(0, position + 1), words.slice(position + 1)];
    return [
      [head, tail],
      [tail, head],
    ].flatMap(([name, verb]) =>
      findResources(name)
        .slice(0, MAX_SUBJECTS)
        .flatMap((resource) => commandsOf(resource, verb, true)),
    );
  });
  const samples = [nodes, guests, storages, pools].flatMap((list): Resource[] => list.value.slice(0, MAX_SUBJECTS));
  const found = [
    ...(open ? commandsOf(open, words, true) : []),
    ...commandsOf(undefined, words, true),
    ...named,
    ...pagesFor("account", {})
      .filter(({ id, title }) => startsWords(words, title, "account", CONTENTS[id]))
      .map(({ id, title, icon }) => ({ label: title, subject: t`My account`, icon, href: link("account", id) })),
    ...samples.flatMap((resource) => commandsOf(resource, words, false)),
  ];
  return [...new Map(found.map((command) => [command.subject + command.label, command])).values()].slice(
    0,
    MAX_RESULTS,
  );
}
