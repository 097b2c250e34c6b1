import { type Result, useApi } from "@/api";
import { dateTime } from "@/lib/format";
import { Table } from "@/ui";

export default function ClusterLog() {
  return (
    <Table
      title="Cluster log"
      query={useApi<Result<"/cluster/log">>("/cluster/log", { max: 500 }, { pollMs: 15_000 })}
      empty="Nothing has been logged since the nodes started."
      columns={[
        { title: "Time", value: "time", render: ({ time }) => dateTime(time) },
        { title: "Node", value: "node", secondary: true },
        { title: "User", value: "user", secondary: true },
        { title: "Message", value: "msg", wrap: true },
      ]}
    />
  );
}
