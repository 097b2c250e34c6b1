import { get, url } from "@/api";
import { capitalize } from "@/lib/format";
import { t } from "@/lib/i18n";
import { Badge, showDialog, Table } from "@/ui";

interface Included {
  children: { id: number; name: string; children: { name: string; included: number; reason: string }[] }[];
}

/** Show which disks a backup job saves, and why it leaves out the others. */
export async function showIncludedVolumes(job: string) {
  const { children } = await get<Included>(url`/cluster/backup/${job}/included_volumes`);
  const rows = children.flatMap(({ id, name, children: disks }) =>
    disks.map((disk) => ({ ...disk, guest: `${id} ${name}` })),
  );
  showDialog(
    t`Disks in job ${job}`,
    <Table
      query={{ data: rows }}
      empty={t`The job selects no guest that has a disk.`}
      columns={[
        { title: t`Guest`, value: "guest" },
        { title: t`Disk`, value: "name" },
        {
          title: t`Backed up`,
          value: "included",
          render: ({ included }) => <Badge tone={included ? "ok" : "warning"}>{included ? t`Yes` : t`No`}</Badge>,
        },
        { title: t`Reason`, value: ({ included, reason }) => (included ? "" : capitalize(reason)), wrap: true },
      ]}
    />,
    true,
  );
}
