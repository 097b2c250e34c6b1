/** Notices above every page of a guest that cannot be used as usual. */

import { useEffect, useState } from "preact/hooks";
import { type Guest, put } from "@/api";
import { shellCommand } from "@/lib/cli";
import { jt, t } from "@/lib/i18n";
import { can, guestLabel, guestPath, link, needs, nodeOffline, onlineNodes } from "@/state";
import { taskTitle } from "@/state/tasks";
import { Button, Copyable, confirmAction, FixLink, Notice, showTask } from "@/ui";
import { isHaManaged, isHibernated, lockingTask, unlockAction } from "./power";

// Most locks last a moment, and the task list may lag behind them.
const LOCK_NOTICE_MS = 2000;

function RecoverySteps({ guest: { node, vmid, type } }: { guest: Guest }) {
  const file = (owner: string) => `nodes/${owner}/${type === "qemu" ? "qemu-server" : "lxc"}/${vmid}.conf`;
  return (
    <details>
      <summary>{t`Recovery steps`}</summary>
      <ol>
        <li>{t`Check the power and network of ${node}. When it is back, you can use the guest again.`}</li>
        <li>
          {t`If you cannot wait, make sure that ${node} is switched off, and restore a backup as a new guest on another node.`}{" "}
          {can(`/vms/${vmid}`, "VM.Backup") && (
            <FixLink href={link("guest", vmid, "backups")} label={t`Show backups`} />
          )}
        </li>
        {can("/", "Sys.Modify") && (
          <li>
            {jt`If ${node} is lost and stays off, ${<FixLink href={link("datacenter", "cluster")} label={t`remove it from the cluster`} />}. If the guest's disks are on shared storage, root can then give the guest to another node:`}
            <Copyable text={shellCommand("kvorum", "store", "move", file(node), file(onlineNodes.value[0]))} />
          </li>
        )}
      </ol>
    </details>
  );
}

function Offline({ guest }: { guest: Guest }) {
  return (
    <Notice tone="warning">
      {jt`${<strong>{t`Node ${guest.node} is offline`}</strong>}, so this guest's state is unknown and it cannot be changed.`}{" "}
      {isHaManaged(guest) && (
        <>
          {t`HA recovers it on another node if it can.`}{" "}
          {can("/", "Sys.Audit") && <FixLink href={link("datacenter", "ha")} label={t`Open High availability`} />}
        </>
      )}
      {!isHaManaged(guest) && <RecoverySteps guest={guest} />}
    </Notice>
  );
}

function Hibernated({ guest }: { guest: Guest }) {
  const path = `/vms/${guest.vmid}`;
  const discard = () =>
    confirmAction(
      t`Discard the saved memory of ${guestLabel(guest)}`,
      t`The VM then boots from its disks, as after a power failure. Data that it had not written is lost.`,
      put(`${guestPath(guest)}/config`, { delete: "vmstate" }),
      t`Discard`,
    );
  return (
    <Notice>
      <p>{t`The VM is hibernated. It cannot be changed until it is resumed.`}</p>
      <Button
        label={t`Discard saved memory`}
        disabled={needs(path, "VM.PowerMgmt") ?? needs(path, "VM.Config.Disk")}
        run={discard}
      />
    </Notice>
  );
}

function Locked({ guest }: { guest: Guest }) {
  const [isDue, setDue] = useState(false);
  useEffect(() => {
    const timer = setTimeout(() => setDue(true), LOCK_NOTICE_MS);
    return () => clearTimeout(timer);
  }, []);
  const task = lockingTask(guest);
  if (!isDue) return null;
  if (task) {
    return (
      <Notice>{jt`The guest is locked while a task is running: ${(
        <button type="button" class="link fix" onClick={() => showTask(task.upid)}>
          {taskTitle(task.upid)}
        </button>
      )}`}</Notice>
    );
  }
  return (
    <Notice tone="warning">
      <p>{t`The guest is locked (${guest.lock}). If no task is working on it, an interrupted task has left the lock.`}</p>
      <Button {...unlockAction(guest)} />
    </Notice>
  );
}

export function GuestNotices({ guest }: { guest: Guest }) {
  if (nodeOffline(guest.node)) return <Offline guest={guest} />;
  if (isHibernated(guest)) return <Hibernated guest={guest} />;
  if (guest.lock === "broken") {
    return (
      <Notice tone="error">
        {t`The guest's configuration file has an invalid line.`}{" "}
        <FixLink href={link("guest", guest.vmid, "history")} label={t`Open Config history`} />
      </Notice>
    );
  }
  return guest.lock ? <Locked key={guest.lock} guest={guest} /> : null;
}
