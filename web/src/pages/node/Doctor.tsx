import { RotateCw } from "lucide-preact";
import { useState } from "preact/hooks";
import { get, type Result, url, useQuery } from "@/api";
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
      title="Health checks"
      query={query}
      toolbar={<Button label="Run again" icon={RotateCw} run={() => setRuns(runs + 1)} />}
      columns={[
        { title: "Result", value: "status", render: ({ status }) => <Status value={status} /> },
        { title: "Check", value: "name", wideOnly: true },
        {
          title: "Details",
          value: "message",
          wrap: true,
          render: ({ name, message, fix }) => (
            <>
              <strong class="phone-only">{name}</strong>
              {message}
              {fix && <p class="muted">Fix: {fix}</p>}
            </>
          ),
        },
      ]}
    />
  );
}
