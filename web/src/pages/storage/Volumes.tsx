import { Download, Library, Upload } from "lucide-preact";
import { del, type Row, type Storage, url, useApi } from "@/api";
import { bytes } from "@/lib/format";
import { t } from "@/lib/i18n";
import { guests, link, navigate, needs, storagePath } from "@/state";
import { type Action, Button, type Column, confirmAction, ResourceLink, showDialog, Table } from "@/ui";
import { downloadVolume } from "./download";
import { Recovery } from "./Recovery";
import { Catalog, downloadUrl, pullImage, upload } from "./transfers";

type Volume = Row<"/nodes/{node}/storage/{storage}/content">;

const fileName = ({ volid }: Volume) => volid.split(/[:/]/).at(-1);

const ownerOf = ({ vmid }: Volume) => guests.value.find((guest) => guest.vmid === vmid);

function renderOwner(volume: Volume) {
  const guest = ownerOf(volume);
  return guest ? <ResourceLink resource={guest} /> : volume.vmid;
}

const OWNER: Column<Volume> = { title: t`Guest`, value: "vmid", render: renderOwner, secondary: true };
const MODIFIED: Column<Volume> = { title: t`Modified`, value: ({ ctime }) => ctime, time: true, secondary: true };

function Transfers({ storage, content }: { storage: Storage; content: string }) {
  const disabled = needs(`/storage/${storage.storage}`, "Datastore.AllocateTemplate");
  return (
    <>
      {["vztmpl", "import"].includes(content) && (
        <Button
          label={t`Browse catalog`}
          icon={Library}
          disabled={disabled}
          run={() => showDialog(t`Image catalog`, <Catalog storage={storage} content={content} />, true)}
        />
      )}
      {content === "vztmpl" && <Button label={t`Pull OCI image`} disabled={disabled} run={() => pullImage(storage)} />}
      <Button
        label={t`Download from URL`}
        icon={Download}
        disabled={disabled}
        run={() => downloadUrl(storage, content)}
      />
      <Button label={t`Upload`} icon={Upload} primary disabled={disabled} run={() => upload(storage, content)} />
    </>
  );
}

/** A storage's volumes of the given content types. */
export function Volumes({ storage, title, types }: { storage: Storage; title: string; types: string[] }) {
  const path = `${storagePath(storage)}/content`;
  const isDisks = types.includes("images");
  const { data, error } = useApi<Volume[]>(path, isDisks ? {} : { content: types[0] });
  const remove = (volume: Volume): Action => ({
    label: t`Delete`,
    danger: true,
    disabled: needs(`/storage/${storage.storage}`, "Datastore.Allocate"),
    run: () =>
      confirmAction(
        t`Delete ${fileName(volume)}`,
        <>
          {t`${volume.volid} (${bytes(volume.size)}) is deleted.`}{" "}
          {isDisks ? <Recovery volid={volume.volid} /> : t`This cannot be undone.`}
        </>,
        del(path + url`/${volume.volid}`),
        t`Delete`,
      ),
  });
  return (
    <Table
      title={title}
      query={{ data: data?.filter(({ content }) => types.includes(content)), error }}
      rowKey={({ volid }) => volid}
      empty={t`Nothing is stored here yet.`}
      toolbar={!isDisks && <Transfers storage={storage} content={types[0]} />}
      actions={(volume) => [
        // The server refuses to delete a disk that its guest uses, so that is not the first action.
        ...(isDisks && ownerOf(volume)
          ? [{ label: t`Open hardware`, run: () => navigate(link("guest", volume.vmid, "hardware")) }]
          : []),
        remove(volume),
        {
          label: t`Download`,
          disabled: volume.format === "subvol" && t`A directory cannot be downloaded. Back up the container instead.`,
          run: () => downloadVolume(storage, volume.volid),
        },
      ]}
      columns={[
        { title: t`Name`, value: fileName, wrap: true },
        isDisks ? OWNER : MODIFIED,
        { title: t`Format`, value: "format", secondary: true },
        { title: t`Size`, value: "size", render: ({ size }) => bytes(size) },
      ]}
    />
  );
}
