import { post, put, type Result, url, useApi } from "@/api";
import { t, verbatim } from "@/lib/i18n";
import { needs } from "@/state";
import { Button, Notice, openForm, runRequest, Status, Table } from "@/ui";

export default function Repositories({ node }: { node: string }) {
  const route = url`/nodes/${node}/apt/repositories`;
  const { data, error } = useApi<Result<"/nodes/{node}/apt/repositories">>(route, {}, { pollMs: 15_000 });
  const rows = data?.files.flatMap(({ path, repositories }) =>
    repositories.map((one, index) => ({ ...one, path, index })),
  );
  const absent = data?.["standard-repos"].filter(({ status }) => !status) ?? [];
  const add = () =>
    openForm({
      title: t`Add repository`,
      intro: t`For Kvorum's own repository, install its keyring package on the node.`,
      submitLabel: t`Add`,
      fields: [
        {
          name: "handle",
          label: t`Repository`,
          options: absent.map(({ handle, name }) => ({ value: handle, label: name })),
          required: true,
        },
      ],
      request: (values) => put(route, { ...values, digest: data?.digest }),
    });
  const cannotAdd = absent.length ? needs(`/nodes/${node}`, "Sys.Modify") : t`All standard repositories are enabled.`;
  return (
    <>
      {data?.errors.map(({ path, error }) => (
        <Notice key={path} tone="error">{t`apt cannot read ${path}: ${error}.`}</Notice>
      ))}
      {data?.infos.map(({ path, index, message }) => (
        <Notice key={`${path} ${index}`} tone="warning">
          {t`In ${path}, ${message}.`}
        </Notice>
      ))}
      <Table
        title={t`Repositories`}
        toolbar={<Button label={t`Add repository`} disabled={cannotAdd} run={add} />}
        query={{ data: rows, error }}
        rowKey={({ path, index }) => `${path} ${index}`}
        empty={t`No repositories. Add a file to /etc/apt/sources.list.d on the node.`}
        columns={[
          { title: t`Address`, value: (one) => one.URIs.join(" "), wrap: true },
          {
            title: t`Status`,
            value: verbatim("Enabled"),
            render: (one) => <Status value={one.Enabled ? "enabled" : "disabled"} />,
          },
          { title: t`Suites`, value: (one) => one.Suites.join(" "), wrap: true },
          { title: t`Components`, value: (one) => one.Components?.join(" "), wrap: true, secondary: true },
          { title: t`Types`, value: (one) => one.Types.join(" "), secondary: true },
          {
            title: t`File`,
            value: "path",
            secondary: true,
            wrap: true,
            render: ({ path, Comment }) => (
              <span title={[path, Comment].join("\n").trim()}>{path.split("/").pop()}</span>
            ),
          },
        ]}
        actions={({ path, index, Enabled }) => [
          {
            label: Enabled ? t`Disable` : t`Enable`,
            disabled: needs(`/nodes/${node}`, "Sys.Modify"),
            run: () => runRequest(post(route, { path, index, enabled: !Enabled, digest: data?.digest })),
          },
        ]}
      />
    </>
  );
}
