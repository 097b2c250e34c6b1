/** Commands that affect all of HA: disarming, the timing profile, and confirming that a node is off. */
import { get, post, put, type Result, send, useApi } from "@/api";
import { dateTime, duration, plural } from "@/lib/format";
import { needs, needsRoot } from "@/state";
import {
  type Action,
  Button,
  Card,
  Facts,
  labelled,
  Notice,
  openForm,
  runRequest,
  Status,
  showDialog,
  Table,
} from "@/ui";
import { type HaStatus, nodeName } from "./Outcomes";

const PROFILE = "/cluster/ha/profile";
const CONFIRM_OFF = "/cluster/ha/confirm-off";

const disarm = () =>
  openForm({
    title: "Disarm HA",
    submitLabel: "Disarm",
    danger: true,
    intro: "Guests keep running, but those of a failed node stay down until HA is armed again.",
    fields: [
      {
        name: "duration",
        label: "Arm again after",
        required: true,
        default: "1800",
        options: labelled({ 600: "10 minutes", 1800: "30 minutes", 7200: "2 hours", 28800: "8 hours", 86400: "1 day" }),
      },
      {
        name: "resource-mode",
        label: "Meanwhile, HA guests are",
        required: true,
        options: labelled({ freeze: "Frozen in their state", ignore: "Treated as not managed by HA" }),
      },
    ],
    request: (values) => post("/cluster/ha/status/disarm-ha", values),
  });

const timing = (profile: NonNullable<HaStatus["profile"]>) =>
  `tolerates ${profile.tolerates_seconds} s stalls, fails over after ${Math.round(profile.takeover_after_seconds)} s`;

async function chooseProfile() {
  const { profiles } = await get<Result<"/cluster/ha/profile">>(PROFILE);
  return openForm({
    title: "HA timing profile",
    intro: "A faster profile recovers guests sooner, but stops them after a shorter network or disk stall.",
    fields: [
      {
        name: "name",
        label: "Profile",
        required: true,
        wide: true,
        default: profiles.find(({ chosen }) => chosen)?.name,
        options: profiles.map((profile) => ({ value: profile.name, label: `${profile.name}: ${timing(profile)}` })),
      },
      {
        name: "watchdog",
        label: "Shortest watchdog timeout (s)",
        type: "number",
        min: 1,
        advanced: true,
        hint: "Only for hardware watchdogs that cannot be set low enough.",
      },
    ],
    request: (values) => put(PROFILE, values),
  });
}

async function checkCapacity() {
  const { reserve } = await get<HaStatus>("/cluster/ha/status/details", { "with-reserve": 1 });
  showDialog(
    "Failover capacity",
    reserve?.survived ? (
      <Notice tone="ok">
        All HA guests can be recovered after the failure of any {plural(reserve.nodes, "node")}.
      </Notice>
    ) : (
      reserve?.losses.map(({ message }) => (
        <Notice key={message} tone="warning">
          {message}
        </Notice>
      ))
    ),
  );
}

export function confirmOff(name: string): Action {
  async function run() {
    // Without an incarnation, the request only checks that the node can be confirmed.
    const lease = await send<Result<"/cluster/ha/confirm-off", "post">>(post(CONFIRM_OFF, { name }));
    return openForm({
      title: `Confirm that ${name} is off`,
      submitLabel: "Start its guests elsewhere",
      danger: true,
      intro: `${name} has not responded for ${duration(lease.silent_seconds)}. If it is still running, its guests will run twice and corrupt their disks.`,
      fields: [
        {
          name: "checked",
          label: `I have checked that ${name} has no power`,
          type: "checkbox",
          default: 0,
          validate: (value) => !value && "Check the node first.",
        },
      ],
      request: () => post(CONFIRM_OFF, { name, incarnation: lease.incarnation }),
    });
  }
  return { label: "Confirm that it is off", danger: true, disabled: needsRoot(), run };
}

export function Controls({ status: { disarm: disarmed, profile, resources } }: { status: HaStatus }) {
  const disabled = needs("/", "Sys.Console");
  const arm = () => runRequest(post("/cluster/ha/status/arm-ha"));
  return (
    <Card
      title="Failover"
      toolbar={
        <>
          <Button
            label="Check capacity"
            disabled={!resources.length && "No guest is managed by HA"}
            run={checkCapacity}
          />
          <Button label="Change profile" disabled={needs("/", "Sys.Modify")} run={chooseProfile} />
          {disarmed ? (
            <Button label="Arm HA" primary disabled={disabled} run={arm} />
          ) : (
            <Button label="Disarm HA" disabled={disabled} run={disarm} />
          )}
        </>
      }
    >
      <Facts
        items={{
          State: disarmed ? <Status value={disarmed.state} /> : "Armed",
          Profile: profile && `${profile.name}: ${timing(profile)}`,
        }}
      />
    </Card>
  );
}

export function Incidents() {
  const { data, error } = useApi<Result<"/cluster/ha/records">>("/cluster/ha/records");
  return (
    <Table
      title="Incidents"
      query={{ data: data?.records.toReversed(), error }}
      empty="No node has paused, killed or reset its guests."
      columns={[
        { title: "Time", value: "time", render: ({ time }) => dateTime(time) },
        { title: "Node", value: ({ node }) => nodeName(node) },
        { title: "What happened", value: "text", wrap: true },
      ]}
    />
  );
}
