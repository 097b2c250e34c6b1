/** Lists of health problems, each with a link to its fix. */

import { CircleAlert, Info, TriangleAlert } from "lucide-preact";
import { useState } from "preact/hooks";
import { post, type Resource, send } from "@/api";
import { dateTime, duration } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { can, guests, link } from "@/state";
import { type HealthProblem, loadHealth, problemsOf } from "@/state/health";
import { Button, Card, openForm, showTask } from "@/ui";
import { problemTone } from "@/ui/ResourceStatus";

const SHOWN_PER_KIND = 3;
const SHOWN_AT_MOST = 200;
const ACL_ROOTS: Record<string, string> = { guests: "/vms/", nodes: "/nodes/", storages: "/storage/" };
const ICONS: Record<string, typeof Info> = { error: CircleAlert, warning: TriangleAlert };

/** By kind: the page of the problem's object, or a datacenter page, and its label. */
const FIXES: Record<string, [page: string, label: string]> = {
  "no-quorum": ["/cluster", t`Show nodes`],
  "node-offline": ["/cluster", t`Show nodes`],
  "store-slow": ["doctor", t`Open health checks`],
  "store-full": ["doctor", t`Open health checks`],
  "store-lagging": ["doctor", t`Open health checks`],
  "clock-offset": ["doctor", t`Open health checks`],
  "link-down": ["/cluster", t`Show links`],
  "link-mtu": ["/cluster", t`Show links`],
  "link-blocked": ["/cluster", t`Show links`],
  "quorum-at-risk": ["/cluster", t`Show nodes`],
  "node-maintenance": ["maintenance", t`Open maintenance`],
  "backup-failed": ["backups", t`Open backups`],
  "backup-overdue": ["backups", t`Open backups`],
  "backup-damaged": ["backups", t`Open backups`],
  "backup-job-failed": ["backups", t`Open backup jobs`],
  "cannot-fail-over": ["hardware", t`Open hardware`],
  "no-failover-reserve": ["/ha", t`Open HA`],
  "ha-error": ["/ha", t`Open HA`],
  "ha-recovering": ["/ha", t`Open HA`],
  "ha-disarmed": ["/ha", t`Open HA`],
  "update-failed": ["/update", t`Open the update`],
  "realm-sync-failed": ["/realms", t`Open sync jobs`],
  "replica-stale": ["replication", t`Open replication`],
  "storage-unavailable": ["/storage", t`Open storage settings`],
  "config-error": ["history", t`Open config history`],
  "firewall-error": ["firewall", t`Open firewall`],
  "firewall-rolled-back": ["firewall", t`Open firewall`],
  "network-rolled-back": ["network", t`Open network`],
  "certificate-expiring": ["certificates", t`Open certificates`],
  "reboot-required": ["updates", t`Open updates`],
  "host-check": ["doctor", t`Open health checks`],
};

function fixOf({ kind, object, node }: HealthProblem): { href: string; label: string } {
  const [collection, name] = object.split("/");
  const scope = name ? collection.slice(0, -1) : "datacenter";
  const ids = scope === "storage" ? [node, name] : name ? [name] : [];
  const [page, label] = FIXES[kind] ?? [];
  const isDatacenterPage = page?.startsWith("/");
  if (!page || (isDatacenterPage && !can("/", "Sys.Audit")))
    return { href: link(scope, ...ids), label: t`Open ${scope}` };
  return { href: isDatacenterPage ? link("datacenter", page.slice(1)) : link(scope, ...ids, page), label };
}

function mayAcknowledge({ object }: HealthProblem): boolean {
  const [collection, name] = object.split("/");
  return can(name ? ACL_ROOTS[collection] + name : "/", "Sys.Modify");
}

function acknowledge(problems: HealthProblem[]) {
  return openForm({
    title: plural(problems.length, msgid`Acknowledge problem`, `Acknowledge # problems`),
    intro: `${problems.length > 1 ? "" : problems[0].cause} ${t`An acknowledged problem leaves the list for all users, until it gets worse or happens again.`}`,
    fields: [{ name: "comment", label: t`Comment`, wide: true }],
    submitLabel: t`Acknowledge`,
    request: ({ comment }) => post("/cluster/health/acknowledge", { ids: problems.map(({ id }) => id), comment }),
    onDone: loadHealth,
  });
}

function Entry({ problem }: { problem: HealthProblem }) {
  const { id, title, cause, remedy, task, start_time, object, acknowledgement: known } = problem;
  const Icon = ICONS[problem.severity] ?? Info;
  const fix = fixOf(problem);
  const name = guests.value.find(({ vmid }) => object === `guests/${vmid}`)?.name;
  const isElsewhere = location.hash.replace(/(\/summary)?(\?.*)?$/, "") !== fix.href;
  return (
    <li class={problemTone(problem)}>
      <Icon role="img" aria-hidden={false} aria-label={problem.severity} />
      <div>
        <p>
          <strong>{name ? `${title}: ${name}` : title}</strong>{" "}
          <small
            title={t`Since ${dateTime(start_time)}`}
          >{t`for ${duration(Math.max(Date.now() / 1000 - start_time, 1))}`}</small>
        </p>
        <p>
          {cause} <span class="muted">{remedy}</span>
        </p>
        {known && (
          <small>
            {known.user
              ? t`Acknowledged by ${known.user} on ${dateTime(known.time)}`
              : t`Acknowledged on ${dateTime(known.time)}`}
            {known.comment && `: ${known.comment}`}
          </small>
        )}
      </div>
      <div class="toolbar">
        {isElsewhere && (
          <a class="button" href={fix.href}>
            {fix.label}
          </a>
        )}
        {task && can(`/nodes/${task.split(":")[1]}`, "Sys.Audit") && (
          <Button label={t`Task log`} run={() => showTask(task)} />
        )}
        {mayAcknowledge(problem) &&
          (known ? (
            <Button label={t`Reopen`} run={() => send(post("/cluster/health/reopen", { ids: id })).then(loadHealth)} />
          ) : (
            <Button label={t`Acknowledge`} run={() => acknowledge([problem])} />
          ))}
      </div>
    </li>
  );
}

/** The problems of one kind. Many of them are folded, so that they do not push the other kinds out of view. */
function Group({ problems }: { problems: HealthProblem[] }) {
  const [unfolded, setUnfolded] = useState(false);
  const isMany = problems.length > SHOWN_PER_KIND;
  const shown = problems.slice(0, !isMany ? SHOWN_PER_KIND : unfolded ? SHOWN_AT_MOST : 1);
  const open = problems.filter((problem) => !problem.acknowledgement && mayAcknowledge(problem)).slice(0, 1000);
  return (
    <>
      {shown.map((problem) => (
        <Entry key={problem.id} problem={problem} />
      ))}
      {isMany && (
        <li class="more">
          <button type="button" class="link" aria-expanded={unfolded} onClick={() => setUnfolded(!unfolded)}>
            {unfolded ? t`Show fewer` : t`Show ${problems.length - 1} more`}: {problems[0].title}
          </button>
          {unfolded && shown.length < problems.length && <small>{t`The first ${SHOWN_AT_MOST} are shown.`}</small>}
          {open.length > 1 && <Button label={t`Acknowledge all ${open.length}`} run={() => acknowledge(open)} />}
        </li>
      )}
    </>
  );
}

export function ProblemList({ problems }: { problems: HealthProblem[] }) {
  const groups = new Map<string, HealthProblem[]>();
  for (const problem of problems) {
    const key = `${problem.kind} ${problem.severity} ${Boolean(problem.acknowledgement)}`;
    if (!groups.get(key)?.push(problem)) groups.set(key, [problem]);
  }
  return (
    <ul class="problems">
      {[...groups].map(([key, group]) => (
        <Group key={key} problems={group} />
      ))}
    </ul>
  );
}

/** The problems of one guest, node or storage, for the top of its summary. */
export function ResourceProblems({ resource }: { resource?: Resource }) {
  const problems = resource ? problemsOf(resource) : [];
  return problems.length ? (
    <Card flush>
      <ProblemList problems={problems} />
    </Card>
  ) : null;
}
