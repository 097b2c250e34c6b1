import { Download, File, Folder, HardDrive, Link2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { API_ROOT, encode, errorText, get, type Row, useQuery } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Notice, Table } from "@/ui";
import "./backups.css";

type Entry = Row<"/nodes/{node}/storage/{storage}/file-restore/list">;

const ICONS: Record<string, typeof File> = { d: Folder, v: HardDrive, l: Link2, h: Link2 };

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

const download = (href: string) => Object.assign(document.createElement("a"), { href, download: "" }).click();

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
  function renderName(entry: Entry) {
    const Icon = ICONS[entry.type] ?? File;
    return (
      <span class="inline">
        <Icon />
        {entry.leaf ? (
          <span>
            {entry.text}
            {entry.target && <span class="muted"> → {entry.target}</span>}
          </span>
        ) : (
          <button type="button" class="link" onClick={() => setParents([...parents, entry])}>
            {entry.text}/
          </button>
        )}
      </span>
    );
  }
  return (
    <>
      <nav class="breadcrumbs" aria-label={t`Path`}>
        {[t`Backup`, ...parents.map(({ text }) => text)].map((name, depth) => (
          <button
            type="button"
            class="link"
            aria-current={depth === parents.length && "location"}
            onClick={() => setParents(parents.slice(0, depth))}
          >
            {name}
          </button>
        ))}
      </nav>
      {/* The key gives each directory an empty filter. */}
      <Table
        key={directory}
        title={t`Files`}
        query={{ ...query, data: query.data?.toSorted((a, b) => a.leaf - b.leaf) }}
        rowKey={({ filepath }) => filepath}
        empty={t`The directory is empty.`}
        columns={[
          { title: t`Name`, value: "text", wrap: true, render: renderName },
          { title: t`Size`, value: "size", render: ({ type, size }) => type === "f" && bytes(size) },
          { title: t`Modified`, value: "mtime", time: true },
        ]}
        actions={(entry) =>
          "df".includes(entry.type) ? [{ label: t`Download`, icon: Download, run: () => download(link(entry)) }] : []
        }
      />
    </>
  );
}
