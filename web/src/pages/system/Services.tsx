import { post, type Row, url, useApi } from "@/api";
import { t } from "@/lib/i18n";
import { plainText } from "@/lib/problems";
import { stateLabel } from "@/lib/states";
import { link, navigate, needs } from "@/state";
import { type Action, Badge, openForm, runRequest, Table } from "@/ui";
import { showUnit } from "./journalFilter";
import { withoutSystemd } from "./systemd";

type Service = Row<"/nodes/{node}/services">;
type Verb = keyof Service["refusals"];

const EFFECTS: Record<string, string> = {
  "kvorum-agent": t`Guests keep running. The node cannot be managed for a few seconds, and its consoles disconnect.`,
  "kvorum-gateway": t`Guests keep running. Browsers and consoles that use this node's address disconnect.`,
  "kvorum-clusterfs": t`Guests keep running. The node loses its vote in the cluster for a few seconds.`,
};
const TONES = { active: "ok", failed: "error", inactive: "neutral" } as const;

function actionsOf(node: string, { service, refusals, "active-state": state }: Service): Action[] {
  const action = (verb: Verb): Action => {
    const label = { start: t`Start`, stop: t`Stop`, restart: t`Restart`, reload: t`Reload` }[verb];
    const request = post(url`/nodes/${node}/services/${service}/${verb}`);
    const intro =
      verb === "stop"
        ? t`It stays stopped until you start it or the node reboots.`
        : (EFFECTS[service] ?? t`Guests keep running.`);
    return {
      label,
      danger: verb === "stop",
      disabled: needs(`/nodes/${node}`, "Sys.Modify") ?? (refusals[verb] && plainText(refusals[verb])),
      run: () =>
        verb === "start"
          ? runRequest(request)
          : openForm({ title: t`${label} ${service} on ${node}`, intro, request: () => request, submitLabel: label }),
    };
  };
  const openJournal = () => {
    showUnit(service);
    navigate(link("node", node, "journal"));
  };
  const verbs: Verb[] = ["inactive", "failed"].includes(state) ? ["start"] : ["restart", "reload", "stop"];
  return [
    ...verbs.map(action),
    { label: t`Show journal`, disabled: needs(`/nodes/${node}`, "Sys.Syslog"), run: openJournal },
  ];
}

export default function Services({ node }: { node: string }) {
  const { data, error } = useApi<Service[]>(url`/nodes/${node}/services`, {}, { pollMs: 10_000 });
  return (
    withoutSystemd(error) || (
      <Table
        title={t`Services`}
        query={{ data: data?.filter((one) => one["unit-state"] !== "not-found"), error }}
        rowKey={(one) => one.service}
        columns={[
          { title: t`Service`, value: "service" },
          {
            title: t`Status`,
            value: "state",
            render: ({ state, "active-state": active }) => (
              <Badge tone={TONES[active as keyof typeof TONES] ?? "warning"}>
                {state === "dead" ? t`Stopped` : stateLabel(state)}
              </Badge>
            ),
          },
          { title: t`At boot`, value: (one) => stateLabel(one["unit-state"]), wideOnly: true },
          { title: t`Description`, value: "desc", secondary: true, wrap: true },
        ]}
        actions={(one) => actionsOf(node, one)}
      />
    )
  );
}
