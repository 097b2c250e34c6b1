import { Play } from "lucide-preact";
import { API_ROOT, post, type Result, url, useApi } from "@/api";
import { dateTime } from "@/lib/format";
import { jt, t } from "@/lib/i18n";
import { needs, onlineNodes, storages } from "@/state";
import { Badge, Button, labelled, Notice, nodeOptions, openForm, Status, statusTone, Table } from "@/ui";

const tone = (status?: string) => (status === "passed" ? "ok" : statusTone(status));

function storageNames(content: RegExp) {
  return [...new Set(storages.value.filter((one) => content.test(one.content ?? "")).map((one) => one.storage))];
}

function start(node: string) {
  const all = { type: "multiselect", hint: t`Select none to check all.` } as const;
  openForm({
    title: t`Run a self-test`,
    submitLabel: t`Run`,
    intro: t`Small temporary guests are started, backed up, restored and migrated. Existing guests are not touched.`,
    fields: [
      { name: "nodes", label: t`Nodes`, options: nodeOptions(), ...all },
      { name: "storages", label: t`Guest storages`, options: storageNames(/images|rootdir/), ...all },
      { name: "backup-storages", label: t`Backup storages`, options: storageNames(/backup/), ...all },
      { name: "type", label: t`Guests`, placeholder: t`Both`, options: labelled({ vm: "VMs", ct: t`Containers` }) },
      {
        name: "check-timeout",
        label: t`Seconds per check`,
        type: "number",
        min: 1,
        placeholder: "300",
        advanced: true,
      },
      {
        name: "failover",
        label: t`Node to reset in a failover drill`,
        placeholder: t`No drill`,
        hint: t`The node is reset without a shutdown. It must have no guests.`,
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
        <Notice
          tone={data.result === "running" ? "info" : tone(data.result)}
        >{jt`Self-test of ${dateTime(data.starttime)}: ${data.result}. ${<a href={API_ROOT + path} download="selftest.json">{t`Download the report`}</a>}`}</Notice>
      )}
      <Table
        title={t`Self-test`}
        query={{ data: data?.checks, error }}
        empty={t`This node has not run a self-test.`}
        toolbar={
          <Button label={t`Run self-test`} icon={Play} disabled={needs("/", "Sys.Modify")} run={() => start(node)} />
        }
        columns={[
          {
            title: t`Result`,
            value: "status",
            render: ({ status }) =>
              status === "passed" ? <Badge tone="ok">{t`Passed`}</Badge> : <Status value={status} />,
          },
          { title: t`Check`, value: "name" },
          { title: t`Node`, value: "node", secondary: true },
          { title: t`Storage`, value: "storage", secondary: true },
          { title: t`Details`, value: "message", wrap: true },
        ]}
      />
    </>
  );
}
