import type { ComponentChildren } from "preact";
import type { Query, Result } from "@/api";
import { capitalize } from "@/lib/format";
import { t } from "@/lib/i18n";
import { guests, haId } from "@/state";
import { Badge, ResourceLink, Table } from "@/ui";

export type HaStatus = Result<"/cluster/ha/status/details">;
export type Plan = Pick<Result<"/nodes/{node}/maintenance">, "outcomes" | "unmanaged">;

export const nodeName = (name: string) => name.replace("nodes/", "");

export function renderGuest({ sid }: { sid: string }) {
  const guest = guests.value.find((entry) => haId(entry) === sid);
  return guest ? <ResourceLink resource={guest} /> : sid;
}

interface Props {
  query: Query<Plan>;
  /** The label of a guest that does not move. */
  stays: string;
  title?: string;
  toolbar?: ComponentChildren;
}

/** Where each guest of a node would go after a failure or for maintenance. */
export function Outcomes({ query: { data, error }, stays, ...props }: Props) {
  const rows = data && [
    ...data.outcomes,
    ...data.unmanaged.map((sid) => ({ sid, target_node: "", cause: t`Not managed by HA`, remedies: [] })),
  ];
  return (
    <Table
      {...props}
      query={{ data: rows, error }}
      empty={t`No guest is affected.`}
      columns={[
        { title: t`Guest`, value: "sid", render: renderGuest },
        {
          title: t`Result`,
          value: "target_node",
          render: ({ target_node }) =>
            target_node ? (
              <Badge tone="ok">{t`Moves to ${nodeName(target_node)}`}</Badge>
            ) : (
              <Badge tone="warning">{stays}</Badge>
            ),
        },
        {
          title: t`Reason`,
          value: ({ cause, remedies }) => [cause, ...remedies].map(capitalize).join("\n"),
          wrap: true,
          secondary: true,
        },
      ]}
    />
  );
}
