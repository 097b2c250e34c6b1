/** Task names and polling. */

import { signal } from "@preact/signals";
import { ApiError, get, invalidate, type Result, url } from "@/api";
import { expired } from "@/api/credentials";
import { capitalize } from "@/lib/format";
import { t, verbatim } from "@/lib/i18n";

export type TaskStatus = Result<"/nodes/{node}/tasks/{upid}/status">;

const TITLES: Record<string, string> = {
  vzdump: t`Backup`,
  verifybackups: t`Verify backups`,
  replicate: t`Replication`,
  copybackups: t`Copy backups`,
  filerestore: t`File restore`,
  restoredisk: t`Restore disk`,
  restoretest: t`Restore test`,
  selftest: t`Self-test`,
  selftestreset: t`Failover drill`,
  changepassword: t`Change repository password`,
  restoreconfig: t`Restore configuration`,
  imgcopy: t`Upload`,
  imgdel: t`Delete volume`,
  trashrecover: t`Recover from trash`,
  trashpurge: t`Purge from trash`,
  qmigrate: t`Migrate VM`,
  vncproxy: t`Console`,
  termproxy: t`Console`,
  vncshell: t`Shell`,
  startall: t`Start all guests`,
  reloadnetworkall: t`Apply SDN changes`,
  stopall: t`Stop all guests`,
  migrateall: t`Migrate all guests`,
  cephsetup: t`Set up Ceph`,
  cephjoin: t`Join a Ceph cluster`,
  cephcreatemon: t`Create`,
  cephcreatemgr: t`Create`,
  cephcreatemds: t`Create`,
  cephcreateosd: t`Create an OSD`,
  cephcreatepool: t`Create a Ceph pool`,
  cephfscreate: t`Create a file system`,
  cephreplaceosd: t`Replace`,
  cephsetpool: t`Change Ceph pool`,
  cephsetflags: t`Change Ceph flags`,
  ...Object.fromEntries(["mon", "mgr", "mds", "osd", "pool", "fs"].map((kind) => [`cephdestroy${kind}`, t`Destroy`])),
  aptupdate: t`Refresh package lists`,
  srvstart: t`Start`,
  srvstop: t`Stop`,
  srvrestart: t`Restart`,
  srvreload: t`Reload`,
  qmsuspend: t`Hibernate VM`,
  vzsuspend: t`Pause CT`,
  suspendall: t`Hibernate all guests`,
  vzupdateimage: t`Update image of CT`,
  vzmigrate: t`Migrate CT`,
  move_volume: t`Move disk of CT`,
  resize: t`Resize disk of`,
  prunebackups: t`Prune backups on`,
  vzconsole: t`Console`,
  spiceproxy: t`Console`,
  spiceshell: t`Shell`,
  ociregistrypull: t`Pull OCI image`,
  rehearse: t`Rehearse start`,
  aplupdate: t`Update template list`,
  "auth-realm-sync": t`Sync realm`,
  acmeregister: t`Register ACME account`,
  acmeupdate: t`Update ACME account`,
  acmedeactivate: t`Deactivate ACME account`,
  acmenewcert: t`Order certificate`,
  acmerenew: t`Renew certificate`,
  acmerevoke: t`Revoke certificate`,
  lvmcreate: t`Create volume group`,
  lvmthincreate: t`Create thin pool`,
  zfscreate: t`Create ZFS pool`,
  dircreate: t`Create directory`,
  lvmremove: t`Remove volume group`,
  lvmthinremove: t`Remove thin pool`,
  zfsremove: t`Remove ZFS pool`,
  dirremove: t`Remove directory`,
  wipedisk: t`Wipe disk`,
  diskreplace: t`Rebuild on disk`,
  zfsinstall: t`Install ZFS`,
};
const VERBS: Record<string, string> = {
  shutdown: t`Shut down`,
  rollback: t`Roll back`,
  delsnapshot: t`Delete snapshot of`,
  config: t`Configure`,
  destroy: t`Delete`,
  move: t`Move disk of`,
  template: t`Make template of`,
};
const SUBJECTS: Record<string, string> = { qm: "VM", vz: "CT", ha: t`HA guest` };

export const isUpid = (value: unknown): value is string => typeof value === "string" && value.startsWith("UPID:");
export const taskPath = (upid: string) => url`/nodes/${upid.split(":")[1]}/tasks/${upid}`;
export const taskFailed = (exitStatus = "") => !/^(OK$|WARNINGS)/.test(exitStatus);

export function taskTitle(upid: string): string {
  const [type, id] = upid.split(":").slice(5);
  const [, prefix, verb] = type.match(/^(qm|vz|ha)(.+)/) ?? [];
  const title = TITLES[type] ?? (verb ? `${VERBS[verb] ?? verb} ${SUBJECTS[prefix]}` : type.replace(/[-_]/g, " "));
  return capitalize(`${title} ${id}`.trim());
}

/** Add the server's form of a reference to a task log, which `Problem` shows as a link. */
export const withLog = (message: string, upid: string) => verbatim(`${message}\nsee 'kvorum task log ${upid}'`);

/** The statuses of a request while a task restarts the agent or gateway that would answer it. */
const AGENT_AWAY = [502, 503, 595];

/** Wait until a task stops and return its exit status. Throws if it failed. */
export async function waitForTask(upid: string): Promise<string> {
  for (let delayMs = 200; ; delayMs = Math.min(delayMs * 1.5, 1500)) {
    await new Promise((resolve) => setTimeout(resolve, delayMs));
    if (expired.peek()) continue;
    const task = await get<TaskStatus>(`${taskPath(upid)}/status`).catch((error) => {
      // The task continues while the browser is offline or logged out.
      const expected = upid.split(":")[5].startsWith("srv") ? [0, 401, ...AGENT_AWAY] : [0, 401];
      if (!(error instanceof ApiError && expected.includes(error.status))) throw error;
    });
    if (task?.status !== "stopped") continue;
    invalidate();
    if (taskFailed(task.exitstatus)) throw new Error(withLog(task.exitstatus ?? t`The task failed`, upid));
    return task.exitstatus ?? "";
  }
}

/** Set this to show a task from a component that the task viewer itself uses. */
export const requestedTask = signal<{ upid: string }>();
