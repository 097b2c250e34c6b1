import { Pencil } from "lucide-preact";
import { useEffect, useState } from "preact/hooks";
import { get, put, type Result, url, useQuery } from "@/api";
import { duration, yesNo } from "@/lib/format";
import { t } from "@/lib/i18n";
import { needs } from "@/state";
import { Button, Card, Facts, Loaded, Notice, openForm } from "@/ui";

/** Smaller differences may be the request's delay. */
const DRIFT_S = 10;

async function readTime(path: string) {
  const time = await get<Result<"/nodes/{node}/time">>(path);
  return { ...time, readAt: Date.now() / 1000 };
}

function Clock({ localtime, readAt }: { localtime: number; readAt: number }) {
  const [now, setNow] = useState(readAt);
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now() / 1000), 1000);
    return () => clearInterval(timer);
  }, []);
  // The API encodes the node's local time as if it were UTC.
  const shown = new Date((localtime + Math.max(0, now - readAt)) * 1000);
  return <>{shown.toISOString().slice(0, 19).replace("T", " ")}</>;
}

export default function Time({ node }: { node: string }) {
  const path = url`/nodes/${node}/time`;
  const query = useQuery(path, () => readTime(path));
  const edit = () =>
    openForm({
      title: t`Change the time zone of ${node}`,
      intro: t`Backup, snapshot and replication schedules on this node follow its time zone.`,
      fields: [
        {
          name: "timezone",
          label: t`Time zone`,
          type: "text",
          required: true,
          options: [...new Set(["UTC", ...Intl.supportedValuesOf("timeZone")])],
        },
      ],
      load: () => get(path),
      request: ({ timezone }) => put(path, { timezone }),
    });
  return (
    <Card
      title={t`Time`}
      toolbar={
        <Button label={t`Change time zone`} icon={Pencil} disabled={needs(`/nodes/${node}`, "Sys.Modify")} run={edit} />
      }
    >
      <Loaded query={query}>
        {({ time, localtime, timezone, readAt, synchronized, "time-service": service }) => (
          <>
            {Math.abs(time - readAt) > DRIFT_S && (
              <Notice tone="warning">
                {time > readAt
                  ? t`The clock of ${node} is ${duration(time - readAt)} ahead of this computer's. Check that both use NTP.`
                  : t`The clock of ${node} is ${duration(readAt - time)} behind this computer's. Check that both use NTP.`}
              </Notice>
            )}
            <Facts
              items={{
                [t`Time zone`]: timezone,
                [t`Local time`]: <Clock localtime={localtime} readAt={readAt} />,
                [t`Synchronized`]: synchronized !== undefined && yesNo(synchronized),
                [t`Time service`]: synchronized !== undefined && (service ?? t`None is running`),
              }}
            />
          </>
        )}
      </Loaded>
    </Card>
  );
}
