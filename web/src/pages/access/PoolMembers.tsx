import { Plus } from "lucide-preact";
import { put, type Resource, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { needs, resources, storages } from "@/state";
import { Button, confirmAction, guestOptions, openForm, ResourceLink, Table } from "@/ui";

function renderMember({ id }: Resource) {
  const resource = resources.value?.find((entry) => entry.id === id);
  return resource ? <ResourceLink resource={resource} /> : id;
}

export default function PoolMembers({ pool: poolid }: { pool: string }) {
  const { data, error } = useApi<{ members: Resource[] }[]>("/pools", { poolid });
  const disabled = needs(`/pool/${poolid}`, "Pool.Allocate");
  const add = () =>
    openForm({
      title: t`Add members to ${poolid}`,
      submitLabel: t`Add`,
      fields: [
        { name: "vms", label: t`Guests`, type: "multiselect", options: guestOptions },
        {
          name: "storage",
          label: t`Storages`,
          type: "multiselect",
          options: [...new Set(storages.value.map(({ storage }) => storage))],
        },
        { name: "allow-move", label: t`Move guests that are in another pool`, type: "checkbox" },
      ],
      request: (values) => put("/pools", { poolid, ...values }),
    });
  const remove = ({ vmid, storage }: Resource) =>
    confirmAction(
      t`Remove ${vmid ?? storage} from ${poolid}`,
      t`The pool's permissions no longer apply to it.`,
      put("/pools", { poolid, vms: vmid, storage, delete: 1 }),
    );
  return (
    <Table
      title={t`Members`}
      rowKey={({ id }) => id}
      query={{ data: data?.[0].members, error }}
      empty={t`The pool is empty.`}
      toolbar={<Button label={t`Add members`} icon={Plus} primary disabled={disabled} run={add} />}
      actions={(member) => [{ label: t`Remove`, disabled, run: () => remove(member) }]}
      columns={[
        { title: t`Member`, value: "id", render: renderMember },
        { title: t`Node`, value: "node" },
      ]}
    />
  );
}
