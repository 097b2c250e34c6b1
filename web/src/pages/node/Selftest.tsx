import { Play } from "lucide-preact";
import { API_ROOT, post, type Result, url, useApi } from "@/api";
import { dateTime } from "@/lib/format";
import { needs, onlineNodes, storages } from "@/state";
import { Badge, Button, labelled, Notice, nodeOptions, openForm, Status, statusTone, Table } from "@/ui";

const tone = (status?: string) => (status === "passed" ? "ok" : statusTone(status));

function storageNames(content: RegExp) {
  return [...new Set(storages.value.filter((one) => content.test(one.content ?? "")).map((one) => one.storage))];
}

function start(node: string) {
  const all = { type: "multiselect", hint: "Select none to check all." } as const;
  openForm({
    title: "Run a self-test",
    submitLabel: "Run",
    intro: "Small temporary guests are started, backed up, restored and migrated. Existing guests are not touched.",
    fields: [
      { name: "nodes", label: "Nodes", options: nodeOptions(), ...all },
      { name: "storages", label: "Guest storages", options: storageNames(/images|rootdir/), ...all },
      { name: "backup-storages", label: "Backup storages", options: storageNames(/backup/), ...all },
      { name: "type", label: "Guests", placeholder: "Both", options: labelled({ vm: "VMs", ct: "Containers" }) },
      { name: "check-timeout", label: "Seconds per check", type: "number", min: 1, placeholder: "300", advanced: true },
      {
        name: "failover",
        label: "Node to reset in a failover drill",
        placeholder: "No drill",
        hint: "The node is reset without a shutdown. It must have no guests.",
        options: onlineNodes.value.filter((name) => name !== node),
        advanced: true,
      },
    ],
    request: (values) => post(url`/nodes/${node}/selftest`, values),
  });
}

export default function Selftest({ node }: { node: string }) {
  const path = url`/nodes/${node}/selftest`;
  const { data, error } = useApi<Result<"/nodes/{node}/selftest">>(path, undefined, { pollMs: 5000 });
  return (
    <>
      {data?.result && (
        <Notice tone={data.result === "running" ? "info" : tone(data.result)}>
          Self-test of {dateTime(data.starttime)}: {data.result}.{" "}
          <a href={API_ROOT + path} download="selftest.json">
            Download the report
          </a>
        </Notice>
      )}
      <Table
        title="Self-test"
        query={{ data: data?.checks, error }}
        empty="This node has not run a self-test."
        toolbar={
          <Button label="Run self-test" icon={Play} disabled={needs("/", "Sys.Modify")} run={() => start(node)} />
        }
        columns={[
          {
            title: "Result",
            value: "status",
            render: ({ status }) => (status === "passed" ? <Badge tone="ok">Passed</Badge> : <Status value={status} />),
          },
          { title: "Check", value: "name" },
          { title: "Node", value: "node", secondary: true },
          { title: "Storage", value: "storage", secondary: true },
          { title: "Details", value: "message", wrap: true },
        ]}
      />
    </>
  );
}
