import { type Guest, post, type Result, url, useApi } from "@/api";
import { capitalize } from "@/lib/format";
import { t } from "@/lib/i18n";
import { guestLabel, haId } from "@/state";
import { Loaded, Notice, openForm } from "@/ui";

/** Whether another node could recover the guest with this HA resource ID. */
export function FailoverCheck({ sid }: { sid: string }) {
  const query = useApi<Result<"/cluster/ha/resources/{sid}/failover">>(url`/cluster/ha/resources/${sid}/failover`);
  return (
    <Loaded query={query}>
      {({ cause, remedy, warnings }) => (
        <>
          {cause && (
            <Notice tone="warning">
              <p>{cause}</p>
              <p>{remedy}</p>
            </Notice>
          )}
          {!cause && !warnings.length && <Notice tone="ok">{t`Another node can run this guest.`}</Notice>}
          {warnings.map((warning) => (
            <Notice key={warning} tone="warning">
              {capitalize(warning)}
            </Notice>
          ))}
        </>
      )}
    </Loaded>
  );
}

export function enableHa(guest: Guest) {
  return openForm({
    title: t`Enable HA for ${guestLabel(guest)}`,
    submitLabel: t`Enable`,
    intro: t`If its node fails, the guest is recovered on another node that has access to its disks.`,
    preview: () => <FailoverCheck sid={haId(guest)} />,
    request: () =>
      post("/cluster/ha/resources", { sid: haId(guest), state: guest.status === "stopped" ? "stopped" : "started" }),
  });
}
