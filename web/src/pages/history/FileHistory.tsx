import { post, useApi } from "@/api";
import { Diff, type Version, Versions } from "@/components/Versions";
import { dateTime } from "@/lib/format";
import { t } from "@/lib/i18n";
import { link, route } from "@/state";
import { Loaded, openForm, Table } from "@/ui";

function restore(path: string, version: Version, current: Version) {
  return openForm({
    title: t`Restore ${path}`,
    submitLabel: t`Restore`,
    danger: true,
    intro: t`All changes to this file since ${dateTime(version.time)} are undone. Deleted passwords and secrets are not restored.`,
    preview: () => <Diff before={current.content} after={version.content} />,
    request: () => post("/cluster/history/restore", { path, index: version.index, "latest-index": current.index }),
  });
}

function File({ path }: { path: string }) {
  const query = useApi<Version[]>("/cluster/history/versions", { path });
  return (
    <>
      <p>
        <a href={link("datacenter", "history")}>{t`All files`}</a> / <strong>{path}</strong>
      </p>
      <Loaded query={query}>
        {(versions) => (
          <Versions versions={versions} restore={(version) => ({ run: () => restore(path, version, versions[0]) })} />
        )}
      </Loaded>
    </>
  );
}

function Files() {
  return (
    <Table
      title={t`Configuration files`}
      query={useApi<Version[]>("/cluster/history/files")}
      empty={t`No changes are recorded.`}
      columns={[
        {
          title: t`File`,
          value: "path",
          render: ({ path }) => <a href={link("datacenter", "history", path)}>{path}</a>,
        },
        { title: t`Last change`, value: ({ time }) => time, time: true },
      ]}
    />
  );
}

export default function FileHistory() {
  const path = route.value[2];
  return path ? <File path={path} /> : <Files />;
}
