/** Lists of health problems, each with a link to its fix. */
import { CircleAlert, Info, TriangleAlert } from "lucide-preact";
import { useState } from "preact/hooks";
import { post, type Resource, send } from "@/api";
import { dateTime, duration, plural } from "@/lib/format";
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
  "no-quorum": ["/cluster", "Show nodes"],
  "node-offline": ["/cluster", "Show nodes"],
  "store-slow": ["doctor", "Open health checks"],
  "store-full": ["doctor", "Open health checks"],
  "store-lagging": ["doctor", "Open health checks"],
  "clock-offset": ["doctor", "Open health checks"],
  "link-down": ["/cluster", "Show links"],
  "link-mtu": ["/cluster", "Show links"],
  "link-blocked": ["/cluster", "Show links"],
  "quorum-at-risk": ["/cluster", "Show nodes"],
  "node-maintenance": ["maintenance", "Open maintenance"],
  "backup-failed": ["backups", "Open backups"],
  "backup-overdue": ["backups", "Open backups"],
  "backup-damaged": ["backups", "Open backups"],
  "backup-job-failed": ["backups", "Open backup jobs"],
  "cannot-fail-over": ["hardware", "Open hardware"],
  "no-failover-reserve": ["/ha", "Open HA"],
  "ha-error": ["/ha", "Open HA"],
  "ha-recovering": ["/ha", "Open HA"],
  "ha-disarmed": ["/ha", "Open HA"],
  "update-failed": ["/update", "Open the update"],
  "realm-sync-failed": ["/realms", "Open sync jobs"],
  "replica-stale": ["replication", "Open replication"],
  "storage-unavailable": ["/storage", "Open storage settings"],
  "config-error": ["history", "Open config history"],
  "firewall-error": ["firewall", "Open firewall"],
  "firewall-rolled-back": ["firewall", "Open firewall"],
  "network-rolled-back": ["network", "Open network"],
  "certificate-expiring": ["certificates", "Open certificates"],
  "reboot-required": ["updates", "Open updates"],
  "host-check": ["doctor", "Open health checks"],
};

function fixOf({ kind, object, node }: HealthProblem): { href: string; label: string } {
  const [collection, name] = object.split("/");
  const scope = name ? collection.slice(0, -1) : "datacenter";
  const ids = scope === "storage" ? [node, name] : name ? [name] : [];
  const [page, label] = FIXES[kind] ?? [];
  const isDatacenterPage = page?.startsWith("/");
  if (!page || (isDatacenterPage && !can("/", "Sys.Audit")))
    return { href: link(scope, ...ids), label: `Open ${scope}` };
  return { href: isDatacenterPage ? link("datacenter", page.slice(1)) : link(scope, ...ids, page), label };
}

function mayAcknowledge({ object }: HealthProblem): boolean {
  const [collection, name] = object.split("/");
  return can(name ? ACL_ROOTS[collection] + name : "/", "Sys.Modify");
}

function acknowledge(problems: HealthProblem[]) {
  return openForm({
    title: `Acknowledge ${problems.length > 1 ? plural(problems.length, "problem") : "problem"}`,
    intro: `${problems.length > 1 ? "" : problems[0].cause} An acknowledged problem leaves the list for all users, until it gets worse or happens again.`,
    fields: [{ name: "comment", label: "Comment", wide: true }],
    submitLabel: "Acknowledge",
    request: ({ comment }) => post("/cluster/health/acknowledge", { ids: problems.map(({ id }) => id), comment }),
    onDone: loadHealth,
  });
}

function Entry({ problem }: { problem: HealthProblem }) {
  const { id, title, cause, remedy, task, start_time, object, acknowledgement: known } = problem;
  const Icon = ICONS[problem.severity] ?? Info;
  const fix = fixOf(problem);
  const name = guests.value.find(({ vmid }) => object === `guests/${vmid}`)?.name;
  const isElsewhere = location.hash.replace(/\/summary$/, "") !== fix.href;
  return (
    <li class={problemTone(problem)}>
      <Icon role="img" aria-hidden={false} aria-label={problem.severity} />
      <div>
        <p>
          <strong>{name ? `${title}: ${name}` : title}</strong>{" "}
          <small title={`Since ${dateTime(start_time)}`}>
            for {duration(Math.max(Date.now() / 1000 - start_time, 1))}
          </small>
        </p>
        <p>
          {cause} <span class="muted">{remedy}</span>
        </p>
        {known && (
          <small>
            Acknowledged {known.user && `by ${known.user} `}on {dateTime(known.time)}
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
          <Button label="Task log" run={() => showTask(task)} />
        )}
        {mayAcknowledge(problem) &&
          (known ? (
            <Button label="Reopen" run={() => send(post("/cluster/health/reopen", { ids: id })).then(loadHealth)} />
          ) : (
            <Button label="Acknowledge" run={() => acknowledge([problem])} />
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
            {unfolded ? "Show fewer" : `Show ${problems.length - 1} more`}: {problems[0].title}
          </button>
          {unfolded && shown.length < problems.length && <small>The first {SHOWN_AT_MOST} are shown.</small>}
          {open.length > 1 && <Button label={`Acknowledge all ${open.length}`} run={() => acknowledge(open)} />}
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
