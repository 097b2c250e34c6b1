import { Plus } from "lucide-preact";
import { post, type Result, useApi } from "@/api";
import { shellCommand } from "@/lib/cli";
import { dateTime } from "@/lib/format";
import { jt, msgid, plural, t } from "@/lib/i18n";
import { can, link, needsRoot, noQuorum } from "@/state";
import { Badge, Button, Card, Copyable, Facts, labelled, Notice, openForm, Status, showDialog, Table } from "@/ui";
import { ClusterLinks } from "./ClusterLinks";
import { memberActions } from "./members";

function addNode(address?: string) {
  return openForm<Result<"/cluster/config/join-token", "post">>({
    title: t`Add node`,
    submitLabel: t`Create join token`,
    intro: t`A join token admits one node, which then has access to the whole cluster.`,
    fields: [
      {
        name: "ttl",
        label: t`Valid for`,
        required: true,
        options: labelled({ 3600: t`1 hour`, 86400: t`1 day`, 604800: t`1 week` }),
      },
    ],
    request: (values) => post("/cluster/config/join-token", values),
    onDone: ({ token, expire }) =>
      showDialog(
        t`Join token`,
        <>
          <p>{jt`Install Kvorum on the new node, open ${<code>https://NEW-NODE:8006/</code>} and choose Join a cluster. Paste this as the address of a member:`}</p>
          <Copyable text={address ?? location.hostname} />
          <p>{t`Paste this as the join token. It is valid until ${dateTime(expire)}.`}</p>
          <Copyable text={token} />
          <p>{t`Or run this command on the new node as root, and give it the token:`}</p>
          <Copyable text={shellCommand("kvorum", "cluster", "join", address, "-")} />
        </>,
      ),
  });
}

function ConfigCheck() {
  const { data, error } = useApi<Result<"/cluster/config-check">>("/cluster/config-check", {}, { live: false });
  return (
    <>
      <Table
        title={t`Configuration check`}
        query={{ data: data?.problems, error }}
        empty={plural(data?.files ?? 0, msgid`No problems in # file.`, `No problems in # files.`)}
        columns={[
          {
            title: t`Severity`,
            value: "warning",
            render: ({ warning }) => <Status value={warning ? "warning" : "error"} />,
          },
          { title: t`File`, value: ({ path, line }) => `${path}:${line}`, wrap: true },
          { title: t`Problem`, value: "cause", wrap: true },
        ]}
      />
      {data && data.omitted > 0 && (
        <Notice>{t`Not shown: ${plural(data.omitted, msgid`# more problem`, `# more problems`)}.`}</Notice>
      )}
    </>
  );
}

function CpuBaseline() {
  const { data, error } = useApi<Result<"/cluster/cpu-baseline">>("/cluster/cpu-baseline", {}, { live: false });
  return (
    <Table
      title={data ? t`CPU baseline: ${data.level}` : t`CPU baseline`}
      query={{ data: data?.nodes, error }}
      columns={[
        { title: t`Node`, value: "node" },
        { title: t`Model`, value: "model" },
        { title: t`Level`, value: "level" },
        { title: t`Beyond the baseline`, value: ({ problem, extra }) => problem || extra.join(" "), wrap: true },
      ]}
    />
  );
}

export default function Cluster() {
  // A short outage, as in a rename, can be seen here although it causes no event.
  const { data, error } = useApi<Result<"/cluster/status">>("/cluster/status", undefined, { pollMs: 5000 });
  const version = useApi<Result<"/nodes/{node}/status">>(
    data ? `/nodes/${data.find(({ local }) => local)?.name}/status` : null,
    {},
    { live: false },
  ).data?.pveversion;
  const members = data?.filter(({ type }) => type === "node");
  return (
    <>
      <Table
        title={t`Members`}
        rowKey={({ name }) => name}
        query={{ data: members, error }}
        actions={memberActions}
        toolbar={
          <Button
            label={t`Add node`}
            icon={Plus}
            primary
            disabled={needsRoot() || noQuorum()}
            run={() => addNode(members?.find(({ local }) => local)?.ip)}
          />
        }
        columns={[
          {
            title: t`Node`,
            value: "name",
            render: ({ name, local }) => (
              <span class="inline">
                <a href={link("node", name)}>{name}</a>
                {local === 1 && <Badge tone="info">{t`Connected`}</Badge>}
              </span>
            ),
          },
          {
            title: t`Status`,
            value: "online",
            render: ({ online }) => <Status value={online ? "online" : "offline"} />,
          },
          { title: t`Address`, value: "ip" },
        ]}
      />
      {can("/", "Sys.Audit") && <ClusterLinks />}
      {can("/", "Sys.Audit") && <CpuBaseline />}
      {can("/", "Sys.Modify") && <ConfigCheck />}
      <Card title={t`About`}>
        <Facts
          items={{
            [t`Version`]: version?.split("/").pop(),
            "REST API": <a href="/openapi.json">{t`OpenAPI document`}</a>,
            [t`Web UI`]: <a href="/licenses.txt">{t`Third-party licences`}</a>,
          }}
        />
      </Card>
    </>
  );
}
