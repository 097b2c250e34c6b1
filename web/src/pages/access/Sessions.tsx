import { del, type Row, url, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { Badge, confirmAction, Table } from "@/ui";

type Session = Row<"/access/sessions">;

function revoke({ userid, session, from }: Session) {
  return confirmAction(
    t`Revoke session`,
    t`${userid} at ${from} is logged out.`,
    del(url`/access/sessions/${userid}/${session}`),
    t`Revoke`,
  );
}

export default function Sessions() {
  return (
    <Table
      title={t`Active sessions`}
      rowKey={({ userid, session, node, from }) => `${userid} ${session} ${node} ${from}`}
      query={useApi<Session[]>("/access/sessions")}
      actions={(entry) => (entry.session ? [{ label: t`Revoke`, danger: true, run: () => revoke(entry) }] : [])}
      columns={[
        {
          title: t`User`,
          value: "userid",
          wrap: true,
          render: (entry) => (
            <>
              {entry.userid} {entry.current === 1 && <Badge tone="info">{t`This session`}</Badge>}
            </>
          ),
        },
        { title: t`Address`, value: ({ from }) => from.replace("::ffff:", "") },
        { title: t`Node`, value: "node", secondary: true },
        { title: t`Last used`, value: (entry) => entry["last-used"], time: true, secondary: true },
      ]}
    />
  );
}
