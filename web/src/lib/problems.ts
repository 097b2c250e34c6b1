/** Rewrites the server's messages, which are worded for the command line, for the web UI. */
import { t, verbatim } from "@/lib/i18n";

export interface Problem {
  /** One sentence. */
  cause: string;
  /** The remaining sentences, if any. */
  advice: string;
  /** The page on which the problem can be fixed, as the segments of its link. */
  page?: { label: string; path: string[] };
  /** The task whose log has the details. */
  upid?: string;
}

/** A command, the page that replaces it, and advice that replaces its clause. `$1` is the pattern's group. */
type Replacement = [command: RegExp, label: string, path: string, advice?: string];

const HA = [t`Open High availability`, "datacenter/ha"] as const;
const REPLACEMENTS: Replacement[] = [
  [/^\w+ unlock (\d+)/, t`Open guest $1`, "guest/$1/summary", t`If no task is running, unlock the guest`],
  [
    /^vm set (\d+) --delete vmstate/,
    t`Open guest $1`,
    "guest/$1/summary",
    t`Resume the VM, or discard its saved memory`,
  ],
  [/^guest set VMID --delete/, t`Show guests`, "datacenter/guests", t`Remove it from that guest or snapshot first`],
  [/^guest list/, t`Show guests`, "datacenter/guests"],
  [/^ha remove/, ...HA, t`Remove the guest from HA first`],
  [/^ha arm/, ...HA, t`Arm HA first`],
  [/^ha disarm/, ...HA, t`Disarm HA first`],
  [/^ha (status|explain|add|rule)/, ...HA],
  [/^task (list|cancel)/, t`Show tasks`, "datacenter/tasks"],
  [/^node drain ([\w-]+)/, t`Open Maintenance`, "node/$1/maintenance"],
  [/^doctor ([\w-]+)/, t`Open Health checks`, "node/$1/doctor"],
  [/^(node list|cluster status|cluster link list)/, t`Show nodes`, "datacenter/cluster"],
  [/^ceph /, t`Open Ceph`, "datacenter/ceph"],
  [/^storage list/, t`Show storages`, "datacenter/storage"],
  [/^backup job list/, t`Show backup jobs`, "datacenter/backups"],
  [/^realm job list/, t`Show sync jobs`, "datacenter/realms"],
  [/^replication list/, t`Open Replication`, "datacenter/replication"],
  [/^notification list/, t`Open Notifications`, "datacenter/notifications"],
  [/^mapping (set|devices)/, t`Open Device mappings`, "datacenter/mappings"],
  [/^sdn apply/, t`Open SDN`, "datacenter/sdn", t`Apply the SDN changes`],
  [/^sdn (list|status|addresses)/, t`Open SDN`, "datacenter/sdn"],
  ...Object.entries({
    user: t`Show users`,
    group: t`Show groups`,
    role: t`Show roles`,
    pool: t`Show pools`,
    realm: t`Show realms`,
    token: t`Show tokens`,
  }).map(([kind, label]): Replacement => [new RegExp(`^${kind} (list|show)`), label, `datacenter/${kind}s`]),
];
/** Commands that only list things. Their clause is dropped even if no page replaces it. */
const LISTING =
  /^(network list|node (repository|service) list|session list|user factors|storage (disks|options)|volume trash list)/;

/** These edit the server's sentences, which are in English. */
const WORDING = verbatim<[RegExp, string][]>([
  [
    /^checksum mismatch \(file change by other user\?\)[\s\S]*/,
    "another user changed this first; reload and try again",
  ],
  [/^cluster not ready - no quorum\?[\s\S]*/, "too few nodes are online to make changes; see 'kvorum cluster status'"],
  [/ \((does not exist|already exists)\)/, ""],
  [/Permission check failed \((\/[^,]*), ([^)]+)\)/, "you need the privilege $2 on $1"],
  [/no live lease, or does not guard (\S+) yet/g, "not reported in time, or has not taken over $1 yet"],
  [/(has|holds) no live lease/g, "has not reported to the cluster in time"],
  [/is being fenced/g, "is treated as failed"],
  [/, or disable it with 'kvorum node repository disable'/, ", or disable it under Repositories"],
  [/see 'kvorum node journal --unit (\S+)'/, "see the journal of $1"],
  [/set protection=0 first/, "switch off Protection on its Options page first"],
  [/cannot be suspended/, "cannot be paused"],
  [/migrate with --with-local-disks to copy them/, "allow local disks to be copied"],
  [/(new token on a member) with 'kvorum cluster token'/, "$1, under Datacenter > Cluster > Add node"],
  [/ printed by 'kvorum cluster token'/, ""],
  [/ with '(kvorum cluster join --name NAME|--address)'/, ""],
  [/value does not match the regex pattern: /, ""],
  [/value does not match the regex pattern/, "this value has an invalid format"],
]);

const COMMAND = /(?:'|: |^)kvorum ([^']+)'?/;
/** The end of a clause that says something without its command, as in "cancel it with 'kvorum task cancel'". */
const WITH_COMMAND = / with 'kvorum [^']+'/;
// A line break, or a semicolon outside parentheses.
const CLAUSE_END = /\n|; (?![^(]*\))/;

function sentence(clause: string, names: string[]): string {
  // Names and config keys keep their case.
  const word = clause.match(/^[a-z]+(?=[ ,]|$)/)?.[0];
  const text = word && !names.includes(word) ? clause[0].toUpperCase() + clause.slice(1) : clause;
  return /[.?!:…]$/.test(text) ? text : `${text}.`;
}

/** Split a message into its cause, advice and action. `names` are words that must not be capitalised. */
export function explain(message: string, names: string[] = []): Problem {
  const reworded = WORDING.reduce((text, [from, to]) => text.replace(from, to), message.trim());
  const found: Pick<Problem, "page" | "upid"> = {};

  function withoutCommand(clause: string): string {
    const command = clause.match(COMMAND)?.[1] ?? "";
    const upid = command.match(/^task log (UPID:\S+)/)?.[1];
    found.upid ??= upid;
    if (upid || LISTING.test(command) || clause === "see the task log") return "";
    for (const [pattern, label, path, advice] of REPLACEMENTS) {
      const match = command.match(pattern);
      if (!match) continue;
      found.page ??= { label: label.replace("$1", match[1]), path: path.replace("$1", match[1]).split("/") };
      return advice ?? (WITH_COMMAND.test(clause) && !/^list /.test(clause) ? clause.replace(WITH_COMMAND, "") : "");
    }
    // Some commands, such as those that repair a cluster, have no page.
    return clause;
  }

  const [first = "", ...others] = reworded.split(CLAUSE_END).map((clause) => clause.trim());
  const advice = [...new Set(others.map(withoutCommand))].filter((clause) => clause && clause !== first);
  return {
    ...found,
    cause: first && sentence(first, names),
    advice: advice.map((clause) => sentence(clause, names)).join(" "),
  };
}

/** Return a message as sentences, for places that have no room for an action. */
export function plainText(message: string, names?: string[]): string {
  const { cause, advice } = explain(message, names);
  return `${cause} ${advice}`.trim();
}
