import { type Result, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { Table } from "@/ui";

export default function ClusterLog() {
  return (
    <Table
      title={t`Cluster log`}
      query={useApi<Result<"/cluster/log">>("/cluster/log", { max: 500 }, { pollMs: 15_000 })}
      empty={t`Nothing has been logged since the nodes started.`}
      columns={[
        { title: t`Time`, value: "time", time: true },
        { title: t`Node`, value: "node", secondary: true },
        { title: t`User`, value: "user", secondary: true },
        { title: t`Message`, value: "msg", wrap: true },
      ]}
    />
  );
}
