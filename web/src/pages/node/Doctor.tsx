import { RotateCw } from "lucide-preact";
import { useState } from "preact/hooks";
import { get, type Result, url, useQuery } from "@/api";
import { t } from "@/lib/i18n";
import { Button, Status, Table } from "@/ui";

const WORST_FIRST = ["failure", "warning", "ok"];

async function runChecks(node: string) {
  const checks = await get<Result<"/nodes/{node}/doctor">>(url`/nodes/${node}/doctor`);
  return checks.sort((a, b) => WORST_FIRST.indexOf(a.status) - WORST_FIRST.indexOf(b.status));
}

export default function Doctor({ node }: { node: string }) {
  const [runs, setRuns] = useState(0);
  const query = useQuery(`${node} ${runs}`, () => runChecks(node), { live: false });
  return (
    <Table
      title={t`Health checks`}
      query={query}
      toolbar={<Button label={t`Run again`} icon={RotateCw} run={() => setRuns(runs + 1)} />}
      columns={[
        { title: t`Result`, value: "status", render: ({ status }) => <Status value={status} /> },
        { title: t`Check`, value: "name", wideOnly: true },
        {
          title: t`Details`,
          value: "message",
          wrap: true,
          render: ({ name, message, fix }) => (
            <>
              <strong class="phone-only">{name}</strong>
              {message}
              {fix && <p class="muted">{t`Fix: ${fix}`}</p>}
            </>
          ),
        },
      ]}
    />
  );
}
