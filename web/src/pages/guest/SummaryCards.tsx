/** The disks, networks, snapshots and backups on a guest's Summary. */

import type { ComponentChildren } from "preact";
import { type Guest, type Row, useApi } from "@/api";
import { ago, compareText, dateTime } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
import { plainText } from "@/lib/problems";
import { can, guestPath, link } from "@/state";
import { Badge, Card, Facts } from "@/ui";
import { type Config, VOLUME_KEY } from "./config";
import { Described } from "./Described";
import { describeOption, optionLabel } from "./describe";

interface Props {
  guest: Guest;
  config: Config;
}

export function Devices({ guest, config }: Props) {
  const keys = Object.keys(config).sort(compareText);
  const list = (pattern: RegExp, noun: string) => {
    const entries = keys
      .filter((key) => pattern.test(key))
      .map((key) => [optionLabel(key, config[key]), <Described key={key} {...describeOption(key, config[key])} />]);
    return entries.length ? Object.fromEntries(entries) : { [noun]: t`None` };
  };
  return (
    <Card
      title={t`Disks and networks`}
      toolbar={<a href={link("guest", guest.vmid, "hardware")}>{t`Edit hardware`}</a>}
    >
      <Facts items={{ ...list(VOLUME_KEY, t`Disks`), ...list(/^(net|ipconfig)\d+$/, t`Networks`) }} />
    </Card>
  );
}

function lastBackup(row: Row<"/cluster/backup-info/guests">): ComponentChildren {
  const time = row["last-success"];
  return time ? `${dateTime(time)} (${ago(time).replace(/^./, (first) => first.toLowerCase())})` : t`None recorded`;
}

export function Protection({ guest }: { guest: Guest }) {
  const { vmid } = guest;
  const listed = useApi<{ name: string; snaptime?: number }[]>(guest.template ? null : `${guestPath(guest)}/snapshot`);
  const snapshots = listed.data?.filter(({ name }) => name !== "current");
  const newest = snapshots?.toSorted((a, b) => (a.snaptime ?? 0) - (b.snaptime ?? 0)).at(-1);
  const coverage = useApi<Row<"/cluster/backup-info/guests">[]>("/cluster/backup-info/guests", { vmid });
  const backup = coverage.data?.find((row) => row.vmid === vmid);
  const toolbar = can(`/vms/${vmid}`, "VM.Backup") && <a href={link("guest", vmid, "backups")}>{t`Show backups`}</a>;
  return (
    <Card title={t`Backups and snapshots`} toolbar={toolbar}>
      <Facts
        items={{
          [t`Last backup`]: backup ? lastBackup(backup) : coverage.error ? t`Unknown` : "…",
          [t`Last attempt`]: backup?.["last-status"] === "failed" && (
            <>
              <Badge tone="error">{t`Failed`}</Badge> {plainText(backup["last-message"] ?? "")}
            </>
          ),
          [t`Backup jobs`]: backup && (backup.jobs.join(", ") || t`None`),
          [t`Snapshots`]: snapshots && (
            <a href={link("guest", vmid, "snapshots")}>
              {newest ? plural(snapshots.length, msgid`# snapshot`, `# snapshots`) : t`None`}
            </a>
          ),
          [t`Newest snapshot`]: newest && `${newest.name}, ${dateTime(newest.snaptime)}`,
        }}
      />
    </Card>
  );
}
