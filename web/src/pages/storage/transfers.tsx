/** Dialogs that put a file on a storage. */

import { signal } from "@preact/signals";
import { API_ROOT, ApiError, encode, post, put, type Row, type Storage, url, useApi } from "@/api";
import { expired } from "@/api/credentials";
import { shellCommand } from "@/lib/cli";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { session, storagePath } from "@/state";
import { Button, type Field, openForm, Table, type Values } from "@/ui";
import { UrlCheck } from "./UrlCheck";

type Template = Row<"/nodes/{node}/aplinfo">;

const FILE_FIELDS: Field[] = [
  { name: "filename", label: t`File name`, required: true, wide: true },
  {
    name: "checksum-algorithm",
    label: t`Checksum type`,
    placeholder: t`None`,
    options: ["sha256", "sha512", "sha1", "md5"],
  },
  { name: "checksum", label: t`Checksum`, required: true, when: (values) => values["checksum-algorithm"] },
  { name: "overwrite", label: t`Replace an existing file of this name`, type: "checkbox", default: 0 },
];

const safeName = (name = "") => name.replace(/[^\w.+-]/g, "_");

/** Send a file with XMLHttpRequest, because fetch does not report upload progress. Resolves to the task's UPID. */
function sendFile(request: XMLHttpRequest, path: string, { file, filename, ...params }: Values): Promise<string> {
  const body = new FormData();
  for (const [name, value] of encode(params)) body.append(name, value);
  body.append("filename", file as File, String(filename));
  const warnBeforeLeaving = (event: Event) => event.preventDefault();
  addEventListener("beforeunload", warnBeforeLeaving);
  return new Promise((resolve, reject) => {
    request.open("POST", API_ROOT + path);
    request.responseType = "json";
    request.setRequestHeader("CSRFPreventionToken", session.value?.csrfToken ?? "");
    request.onloadend = () => {
      removeEventListener("beforeunload", warnBeforeLeaving);
      const { status, response } = request;
      if (status === 401) expired.value = true;
      if (status === 200) resolve(response.data);
      else reject(new ApiError(response?.message ?? t`The upload was interrupted.`, status, response?.errors));
    };
    request.send(body);
  });
}

/** Called with the ID of the new volume. */
type OnDone = (volid: string) => void;

export function upload(storage: Storage, content: string, onDone?: OnDone) {
  const request = new XMLHttpRequest();
  const progress = signal<ProgressEvent | undefined>(undefined);
  request.upload.onprogress = (event) => {
    progress.value = event;
  };
  request.addEventListener("loadend", () => {
    progress.value = undefined;
  });
  return openForm({
    title: t`Upload to ${storage.storage}`,
    submitLabel: t`Upload`,
    fields: [
      {
        name: "file",
        label: t`File`,
        type: "file",
        required: true,
        suggest: ({ file }) => ({ filename: safeName((file as File | undefined)?.name) }),
      },
      ...FILE_FIELDS,
    ],
    submit: (values) => sendFile(request, `${storagePath(storage)}/upload`, { content, ...values }),
    onDone: (_upid, { filename }) => onDone?.(`${storage.storage}:${content}/${filename}`),
    cli: ({ filename = "FILE" }) =>
      shellCommand(
        "kvorum",
        "volume",
        "upload",
        storage.storage,
        filename,
        "--node",
        storage.node,
        "--content",
        content,
      ),
    preview: () =>
      progress.value && (
        <div class="toolbar">
          <progress aria-label={t`Upload progress`} value={progress.value.loaded} max={progress.value.total} />
          <span class="grow">{t`${bytes(progress.value.loaded)} of ${bytes(progress.value.total)}`}</span>
          <Button label={t`Cancel upload`} danger run={() => request.abort()} />
        </div>
      ),
  });
}

export function downloadUrl(storage: Storage, content: string, onDone?: OnDone) {
  return openForm({
    title: t`Download to ${storage.storage}`,
    submitLabel: t`Download`,
    fields: [
      {
        name: "url",
        label: "URL",
        required: true,
        wide: true,
        suggest: (values) => ({ filename: safeName(String(values.url).split(/[?#]/)[0].split("/").at(-1)) }),
        note: (values, set) => (
          <UrlCheck
            key={values.url}
            node={storage.node}
            values={values}
            setName={(name) => set("filename", safeName(name))}
          />
        ),
      },
      ...FILE_FIELDS,
      {
        name: "verify-certificates",
        label: t`Verify the server's certificate`,
        type: "checkbox",
        default: 1,
        advanced: true,
      },
    ],
    request: (values) => post(`${storagePath(storage)}/download-url`, { content, ...values }),
    onDone: (_upid, { filename }) => onDone?.(`${storage.storage}:${content}/${filename}`),
  });
}

export function pullImage(storage: Storage) {
  return openForm({
    title: t`Pull an OCI image to ${storage.storage}`,
    submitLabel: t`Pull`,
    fields: [
      { name: "reference", label: t`Image`, required: true, wide: true, placeholder: "docker.io/library/nginx:1.27" },
      { name: "filename", label: t`File name`, wide: true, placeholder: t`The image's name and tag` },
      { name: "username", label: t`User name` },
      { name: "password", label: t`Password`, type: "password", required: true, when: (values) => values.username },
      {
        name: "verify-certificates",
        label: t`Verify the registry's certificate`,
        type: "checkbox",
        default: 1,
        advanced: true,
      },
    ],
    request: (values) => post(`${storagePath(storage)}/oci-registry-pull`, values),
  });
}

/** The container templates or cloud images of the image index. */
export function Catalog({ storage: { node, storage }, content }: { storage: Storage; content: string }) {
  const path = url`/nodes/${node}/aplinfo`;
  const query = useApi<Template[]>(path, { content });
  const update = () =>
    openForm({
      title: t`Update the image list`,
      submitLabel: t`Update`,
      intro: t`${node} downloads the list from the configured image sources.`,
      request: () => put(path),
    });
  const download = ({ template }: Template) =>
    openForm({
      title: t`Download to ${storage}`,
      submitLabel: t`Download`,
      intro: template,
      request: () => post(path, { storage, template }),
    });
  return (
    <Table
      title={t`Available images`}
      rowKey={({ template }) => template}
      query={query}
      empty={t`Update the list to see the available images.`}
      toolbar={<Button label={t`Update list`} run={update} />}
      actions={(entry) => [{ label: t`Download`, run: () => download(entry) }]}
      columns={[
        { title: t`Name`, value: "template" },
        { title: t`Description`, value: "headline", secondary: true },
      ]}
    />
  );
}
