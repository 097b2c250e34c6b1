/** The reasons why a guest cannot migrate, each with its fix. */

import { Disc } from "lucide-preact";
import { useState } from "preact/hooks";
import { errorText, type Guest, get, put, send, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { plainText } from "@/lib/problems";
import { formatProperties, parseProperties } from "@/lib/properties";
import { guestPath, link, nodes } from "@/state";
import { type Action, Button, FixLink, Notice } from "@/ui";
import type { Config } from "./config";
import { canBeUnlocked, powerActions, refusal, unlockAction } from "./power";

interface Obstacle {
  /** The config key, if the obstacle is one setting. */
  key?: string;
  text: string;
}
type Fix = Action | { label: string; href: string };

const SETTING =
  /\b((?:ide|sata|scsi|virtio|efidisk|tpmstate|unused|mp|net|usb|hostpci|dev|serial|parallel)\d+|rootfs|hookscript|cicustom): /;

/** Split the server's reasons. A setting is listed once, although the server names it for each target. */
function parseObstacles(cause: string): Obstacle[] {
  const found = new Map<string, Obstacle>();
  for (const part of cause
    .replace(/^.*it must leave \S+ but cannot move: /, "")
    .split("; ")
    .filter(Boolean)) {
    // HA lists the obstacles in parentheses.
    const text = part
      .replace(/^cannot migrate guest \d+ to \S+: |^.* cannot run it \(/, "")
      .replace(/^([^(]*)\)$/, "$1");
    const key = text.match(SETTING)?.[1];
    if (!found.has(key ?? text)) found.set(key ?? text, { key, text });
  }
  return [...found.values()];
}

/** Return the medium in a CD/DVD drive. */
function medium(config: Config | undefined, key = ""): string | undefined {
  const { file, media } = parseProperties(config?.[key], "file");
  return media === "cdrom" && !/cloudinit|^none$/.test(file) ? file : undefined;
}

async function eject(guest: Guest, key: string) {
  const path = `${guestPath(guest)}/config`;
  const config = await get<Config>(path);
  // The drive may have been replaced since the check.
  if (!medium(config, key)) return;
  const { size: _, ...properties } = parseProperties(config[key], "file");
  await send(put(path, { [key]: formatProperties({ ...properties, file: "none" }, "file"), digest: config.digest }));
}

function fixFor(guest: Guest, { key, text }: Obstacle, config?: Config): Fix | undefined {
  const page = (label: string, ...path: unknown[]) => ({ label: t`Open ${label}`, href: link(...path) });
  const [, otherNode] = text.match(/^(\S+) is in maintenance/) ?? [];
  if (key && medium(config, key)) {
    return { label: t`Eject`, icon: Disc, disabled: refusal(guest, "VM.Config.CDROM"), run: () => eject(guest, key) };
  }
  if (/is locked/.test(text)) return canBeUnlocked(guest) ? unlockAction(guest) : page("guest", "guest", guest.vmid);
  if (/is paused/.test(text)) return powerActions(guest, true).at(0);
  if (/migrate live|insufficient memory|CPU features|usable KVM/.test(text) && guest.status === "running") {
    return powerActions(guest, false).at(0);
  }
  if (key)
    return key === "hookscript"
      ? page(t`Options`, "guest", guest.vmid, "options")
      : page(t`Hardware`, "guest", guest.vmid, "hardware");
  if (otherNode) return page(t`Maintenance`, "node", otherNode, "maintenance");
  if (/is offline|no other node/.test(text)) return page(t`Cluster`, "datacenter", "cluster");
  return guest.hastate ? page(t`High availability`, "datacenter", "ha") : undefined;
}

/** `onFixed` is called after a fix that changes the guest's config without a dialog. */
export function Obstacles({ guest, cause, onFixed }: { guest: Guest; cause: string; onFixed?: () => void }) {
  const [failure, setFailure] = useState("");
  // HA also gives a reason against the node that the guest is leaving.
  const obstacles = parseObstacles(cause).filter(({ text }) => text !== `${guest.node} is in maintenance`);
  const needsConfig = obstacles.some(({ key }) => key);
  const config = useApi<Config>(needsConfig ? `${guestPath(guest)}/config` : null, undefined, { live: false });
  const names = nodes.value.map(({ node }) => node);

  // A toast would be hidden behind the migration dialog.
  const reporting = (action: Action) => async () => {
    setFailure("");
    try {
      await action.run();
      onFixed?.();
    } catch (error) {
      setFailure(errorText(error));
    }
  };

  if (needsConfig && !config.data && !config.error) return <span class="spinner" aria-busy="true" />;
  return (
    <div class="obstacles">
      {obstacles.map((obstacle) => {
        const [fix, disc] = [fixFor(guest, obstacle, config.data), medium(config.data, obstacle.key)];
        return (
          <div key={obstacle.text}>
            <span>
              {disc
                ? t`The disc ${disc} in drive ${obstacle.key} is not available on the target.`
                : plainText(obstacle.text, names)}
            </span>
            {fix && ("href" in fix ? <FixLink {...fix} /> : <Button {...fix} run={reporting(fix)} />)}
          </div>
        );
      })}
      {failure && <Notice tone="error">{failure}</Notice>}
    </div>
  );
}
