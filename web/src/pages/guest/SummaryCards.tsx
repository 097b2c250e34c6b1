/** The disks, networks, snapshots and backups on a guest's Summary. */
import type { ComponentChildren } from "preact";
import { type Guest, type Row, useApi } from "@/api";
import { ago, compareText, dateTime, plural } from "@/lib/format";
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
    return entries.length ? Object.fromEntries(entries) : { [noun]: "None" };
  };
  return (
    <Card title="Disks and networks" toolbar={<a href={link("guest", guest.vmid, "hardware")}>Edit hardware</a>}>
      <Facts items={{ ...list(VOLUME_KEY, "Disks"), ...list(/^(net|ipconfig)\d+$/, "Networks") }} />
    </Card>
  );
}

function lastBackup(row: Row<"/cluster/backup-info/guests">): ComponentChildren {
  const time = row["last-success"];
  return time ? `${dateTime(time)} (${ago(time).toLowerCase()})` : "None recorded";
}

export function Protection({ guest }: { guest: Guest }) {
  const { vmid } = guest;
  const listed = useApi<{ name: string; snaptime?: number }[]>(guest.template ? null : `${guestPath(guest)}/snapshot`);
  const snapshots = listed.data?.filter(({ name }) => name !== "current");
  const newest = snapshots?.toSorted((a, b) => (a.snaptime ?? 0) - (b.snaptime ?? 0)).at(-1);
  const coverage = useApi<Row<"/cluster/backup-info/guests">[]>("/cluster/backup-info/guests", { vmid });
  const backup = coverage.data?.find((row) => row.vmid === vmid);
  const toolbar = can(`/vms/${vmid}`, "VM.Backup") && <a href={link("guest", vmid, "backups")}>Show backups</a>;
  return (
    <Card title="Backups and snapshots" toolbar={toolbar}>
      <Facts
        items={{
          "Last backup": backup ? lastBackup(backup) : coverage.error ? "Unknown" : "…",
          "Last attempt": backup?.["last-status"] === "failed" && (
            <>
              <Badge tone="error">Failed</Badge> {plainText(backup["last-message"] ?? "")}
            </>
          ),
          "Backup jobs": backup && (backup.jobs.join(", ") || "None"),
          Snapshots: snapshots && (
            <a href={link("guest", vmid, "snapshots")}>{newest ? plural(snapshots.length, "snapshot") : "None"}</a>
          ),
          "Newest snapshot": newest && `${newest.name}, ${dateTime(newest.snaptime)}`,
        }}
      />
    </Card>
  );
}
