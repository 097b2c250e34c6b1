import { useState } from "preact/hooks";
import { API_ROOT, encode, errorText, get, type Row, useQuery } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Button, Notice, Table } from "@/ui";

type Entry = Row<"/nodes/{node}/storage/{storage}/file-restore/list">;

/** About an hour, because an archive is unpacked first. */
const ATTEMPTS = 72;

/** List a directory. Opening a VM's backup can take longer than a request may, and continues meanwhile. */
async function list(path: string, volume: string, filepath: string): Promise<Entry[]> {
  for (let attempt = 1; ; attempt++) {
    try {
      return await get<Entry[]>(`${path}/file-restore/list`, { volume, filepath });
    } catch (error) {
      if (attempt === ATTEMPTS || !errorText(error).includes("still being opened")) throw error;
    }
  }
}

/** A browser for the files in a backup. `path` is the storage's route. */
export function Files({ path, volume, isVm }: { path: string; volume: string; isVm: boolean }) {
  const [parents, setParents] = useState<Entry[]>([]);
  const directory = parents.at(-1)?.filepath ?? "/";
  const query = useQuery(`${path} ${volume} ${directory}`, () => list(path, volume, directory), { live: false });
  const link = ({ filepath, leaf }: Entry) =>
    `${API_ROOT}${path}/file-restore/download?${encode({ volume, filepath, tar: leaf ? 0 : 1 })}`;
  if (isVm && !parents.length && !query.data && !query.error) {
    return (
      <div aria-busy="true">
        <Notice tone="info">{t`Opening the disks of the backup. The task “File restore” shows the progress.`}</Notice>
      </div>
    );
  }
  return (
    <Table
      title={`/${parents.map(({ text }) => text).join("/")}`}
      query={query}
      rowKey={({ filepath }) => filepath}
      empty={t`The directory is empty.`}
      toolbar={parents.length > 0 && <Button label={t`Up`} run={() => setParents(parents.slice(0, -1))} />}
      columns={[
        {
          title: t`Name`,
          value: "text",
          render: (entry) =>
            entry.leaf ? entry.text : <Button label={`${entry.text}/`} run={() => setParents([...parents, entry])} />,
        },
        { title: t`Size`, value: "size", render: ({ type, size }) => type === "f" && bytes(size) },
        {
          title: t`Download`,
          render: (entry) => "df".includes(entry.type) && <a href={link(entry)} download>{t`Download`}</a>,
        },
      ]}
    />
  );
}
