import { type Signal, signal } from "@preact/signals";
import { useEffect } from "preact/hooks";
import { type ApiRequest, type Guest, get, post, type Result, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { guestLabel, guestPath, guests, onlineNodes } from "@/state";
import { Notice, openForm, storageOptions, type Values } from "@/ui";
import { BANDWIDTH, toKib } from "./fields";
import { Obstacles } from "./Obstacles";

type Preflight = Result<"/nodes/{node}/qemu/{vmid}/migrate">;

export function migrationRequest(guest: Guest, { storage, bwlimit, ...values }: Values): ApiRequest {
  const running = guest.status === "running" || undefined;
  const mode =
    guest.type === "qemu"
      ? { online: running, "with-local-disks": running, targetstorage: storage }
      : { restart: running, "target-storage": storage };
  return post(`${guestPath(guest)}/migrate`, { ...values, ...mode, bwlimit: toKib(bwlimit) });
}

function modeText(guest: Guest): string {
  if (guest.status !== "running") return t`The guest is moved while it is stopped.`;
  return guest.type === "qemu"
    ? t`The VM keeps running during the migration.`
    : t`The container is shut down for the last pass of the copy, and started on the target.`;
}

function obstacleFor(preflight: Preflight, target: unknown): string | undefined {
  const refused = preflight.not_allowed_nodes ?? preflight["not-allowed-nodes"] ?? {};
  return (refused as Record<string, { reason: string }>)[String(target)]?.reason;
}

const localDisks = (preflight: Preflight) =>
  (preflight.local_disks ?? []).filter((disk) => !("cdrom" in disk && disk.cdrom)).map((disk) => disk.volid);

/** Shows the result of the preflight check, and repeats the check when the cluster changes. */
function Check({ guest, target, latest }: { guest: Guest; target: unknown; latest: Signal<Preflight> }) {
  const { data } = useApi<Preflight>(`${guestPath(guest)}/migrate`);
  useEffect(() => {
    if (data) latest.value = data;
  }, [data]);
  const [cause, disks] = [obstacleFor(latest.value, target), localDisks(latest.value)];
  return (
    <>
      {cause ? (
        <Notice tone="warning">
          <Obstacles guest={guest} cause={cause} />
        </Notice>
      ) : (
        Boolean(target) && <Notice tone="ok">{t`The preflight check passed. ${modeText(guest)}`}</Notice>
      )}
      {disks.length > 0 && <Notice>{t`Local disks are copied, which takes longer: ${disks.join(", ")}`}</Notice>}
    </>
  );
}

export async function migrate(opened: Guest) {
  // A fix in the dialog may stop or resume the guest.
  const guest = () => guests.value.find(({ id, node }) => id === opened.id && node === opened.node) ?? opened;
  const latest = signal(await get<Preflight>(`${guestPath(opened)}/migrate`));
  const allowed = latest.value.allowed_nodes ?? latest.value["allowed-nodes"] ?? [];
  const targets = [...allowed, ...onlineNodes.value.filter((node) => obstacleFor(latest.value, node))];
  return openForm({
    title: t`Migrate ${guestLabel(opened)}`,
    submitLabel: t`Migrate`,
    fields: [
      {
        name: "target",
        label: t`Target node`,
        required: true,
        options: targets,
        // The check assumes the same storages, so another one may resolve its problem. Maintenance only stops HA.
        validate: (target, { storage }) =>
          !storage &&
          !/^$|is in maintenance$/.test(obstacleFor(latest.value, target) ?? "") &&
          t`Fix the problem below, or choose another node.`,
      },
      {
        name: "storage",
        label: t`Storage for local disks`,
        placeholder: t`Same as the source`,
        dependsOn: ["target"],
        advanced: opened.type === "qemu" && !localDisks(latest.value).length,
        options: ({ target }) => storageOptions(target, opened.type === "qemu" ? "images" : "rootdir"),
      },
      BANDWIDTH,
    ],
    preview: ({ target }) => <Check guest={guest()} target={target} latest={latest} />,
    request: (values) => migrationRequest(guest(), values),
  });
}
