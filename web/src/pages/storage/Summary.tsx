import { type Result, type Storage, useApi } from "@/api";
import { type Graph, Graphs } from "@/components/Graphs";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { storagePath } from "@/state";
import { Card, Loaded, Notice, Stat } from "@/ui";
import { contentText, typeLabel, useStorageTypes } from "./types";

const GRAPHS: Graph[] = [{ title: t`Space`, unit: "bytes", series: { used: t`Used`, total: t`Total` } }];

export default function Summary({ storage }: { storage: Storage }) {
  const types = useStorageTypes();
  const query = useApi<Result<"/nodes/{node}/storage/{storage}/status">>(
    `${storagePath(storage)}/status`,
    {},
    { pollMs: 10_000 },
  );
  return (
    <Loaded query={query}>
      {(status) => (
        <>
          {status.error && <Notice tone="error">{status.error}</Notice>}
          {status.warnings?.map((warning) => (
            <Notice key={warning} tone="warning">
              {warning}
            </Notice>
          ))}
          <div class="stats">
            <Stat label={t`Used`} fraction={status.used_fraction} detail={bytes(status.used)} />
            <Stat label={t`Free`} value={bytes(status.avail)} detail={t`of ${bytes(status.total)}`} />
            <Stat
              label={t`Type`}
              value={typeLabel(types, status.type)}
              detail={status.shared ? t`Shared between nodes` : t`Local to ${storage.node}`}
            />
          </div>
          <Card title={t`Allowed content`}>{contentText(status.content)}</Card>
          <Graphs path={storagePath(storage)} graphs={GRAPHS} />
        </>
      )}
    </Loaded>
  );
}
