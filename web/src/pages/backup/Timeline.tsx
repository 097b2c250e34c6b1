/** Backups by guest. */

import { computed } from "@preact/signals";
import { bytes, dateTime } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { guests } from "@/state";
import { Badge, classes, Time } from "@/ui";
import type { Grouping } from "@/ui/tableRows";
import { type Backup, isVm } from "./sources";
import "./backups.css";

const DAY_S = 86_400;
const byId = computed(() => new Map(guests.value.map((guest) => [guest.vmid, guest])));
const RESULTS = {
  ok: ["ok", t`Verified`],
  failed: ["error", t`Failed`],
  suspect: ["warning", t`Suspect`],
  none: ["neutral", t`Not verified`],
} as const;

export function deletedOwner({ "deleted-guest": deleted }: Backup) {
  return deleted && `${deleted.name} (${deleted.pool ? t`deleted from pool ${deleted.pool}` : t`deleted`})`;
}

/** Name the guest of a backup. The guest that has its ID now counts only if it is of the same type. */
function ownerName(backup: Backup): string {
  if (!backup.vmid) return backup.volid.includes("/vzdump-config-") ? t`Cluster configuration` : t`Other backups`;
  const guest = byId.value.get(backup.vmid);
  const isOwner = guest && isVm(backup) === (guest.type === "qemu");
  const name = deletedOwner(backup) ?? (isOwner ? guest.name : `(${t`not in this cluster`})`);
  return `${isVm(backup) ? "VM" : "CT"} ${backup.vmid} ${name}`;
}

/** A mark for each backup, from the oldest to now. The scale is logarithmic, as retention keeps fewer old ones. */
export function Timeline({ backups, labelled }: { backups: Backup[]; labelled?: boolean }) {
  const now = Date.now() / 1000;
  const oldest = Math.min(now - 7 * DAY_S, ...backups.map(({ ctime = now }) => ctime));
  const distance = (time: number) => Math.log1p(Math.max(now - time, 0) / DAY_S);
  const summary = plural(backups.length, msgid`Timeline of # backup`, `Timeline of # backups`);
  return (
    <div class="timeline">
      <div role="img" aria-label={summary}>
        {backups.toReversed().map(({ ctime = now, verification, protected: isProtected }) => {
          const [tone, result] = RESULTS[verification?.state ?? "none"];
          return (
            <span
              class={classes(tone, isProtected && "protected")}
              style={{ right: `${(100 * distance(ctime)) / distance(oldest)}%` }}
              title={[dateTime(ctime), result, isProtected && t`Protected`].filter(Boolean).join(", ")}
            />
          );
        })}
      </div>
      {labelled && (
        <small>
          <Time at={oldest} />
          <span>{t`Green: verified. Red: failed. Square: protected.`}</span>
          <span>{t`now`}</span>
        </small>
      )}
    </div>
  );
}

function summary(backups: Backup[]) {
  const damaged = backups.filter(({ verification }) => verification && verification.state !== "ok").length;
  return (
    <>
      <Timeline backups={backups} />
      <span class="backup-totals">
        {damaged > 0 && <Badge tone="error">{t`${damaged} damaged`}</Badge>}{" "}
        {plural(backups.length, msgid`# backup`, `# backups`)},{" "}
        {bytes(backups.reduce((sum, { size }) => sum + size, 0))},{" "}
        <Time at={Math.max(...backups.map(({ ctime = 0 }) => ctime))} />
      </span>
    </>
  );
}

export const BY_GUEST: Grouping<Backup> = { name: ownerName, summary };
