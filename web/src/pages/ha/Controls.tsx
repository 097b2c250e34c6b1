/** Commands that affect all of HA: disarming, the timing profile, and confirming that a node is off. */

import { get, post, put, type Result, send, useApi } from "@/api";
import { duration } from "@/lib/format";
import { msgid, plural, t } from "@/lib/i18n";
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
    title: t`Disarm HA`,
    submitLabel: t`Disarm`,
    danger: true,
    intro: t`Guests keep running, but those of a failed node stay down until HA is armed again.`,
    fields: [
      {
        name: "duration",
        label: t`Arm again after`,
        required: true,
        default: "1800",
        options: labelled({
          600: t`10 minutes`,
          1800: t`30 minutes`,
          7200: t`2 hours`,
          28800: t`8 hours`,
          86400: t`1 day`,
        }),
      },
      {
        name: "resource-mode",
        label: t`Meanwhile, HA guests are`,
        required: true,
        options: labelled({ freeze: t`Frozen in their state`, ignore: t`Treated as not managed by HA` }),
      },
    ],
    request: (values) => post("/cluster/ha/status/disarm-ha", values),
  });

const timing = (profile: NonNullable<HaStatus["profile"]>) =>
  t`tolerates ${profile.tolerates_seconds} s stalls, fails over after ${Math.round(profile.takeover_after_seconds)} s`;

async function chooseProfile() {
  const { profiles } = await get<Result<"/cluster/ha/profile">>(PROFILE);
  return openForm({
    title: t`HA timing profile`,
    intro: t`A faster profile recovers guests sooner, but stops them after a shorter network or disk stall.`,
    fields: [
      {
        name: "name",
        label: t`Profile`,
        required: true,
        wide: true,
        default: profiles.find(({ chosen }) => chosen)?.name,
        options: profiles.map((profile) => ({ value: profile.name, label: `${profile.name}: ${timing(profile)}` })),
      },
      {
        name: "watchdog",
        label: t`Shortest watchdog timeout (s)`,
        type: "number",
        min: 1,
        advanced: true,
        hint: t`Only for hardware watchdogs that cannot be set low enough.`,
      },
    ],
    request: (values) => put(PROFILE, values),
  });
}

async function checkCapacity() {
  const { reserve } = await get<HaStatus>("/cluster/ha/status/details", { "with-reserve": 1 });
  showDialog(
    t`Failover capacity`,
    reserve?.survived ? (
      <Notice tone="ok">
        {plural(
          reserve.nodes,
          msgid`All HA guests can be recovered after the failure of any # node.`,
          `All HA guests can be recovered after the failure of any # nodes.`,
        )}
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
      title: t`Confirm that ${name} is off`,
      submitLabel: t`Start its guests elsewhere`,
      danger: true,
      intro: t`${name} has not responded for ${duration(lease.silent_seconds)}. If it is still running, its guests will run twice and corrupt their disks.`,
      fields: [
        {
          name: "checked",
          label: t`I have checked that ${name} has no power`,
          type: "checkbox",
          default: 0,
          validate: (value) => !value && t`Check the node first.`,
        },
      ],
      request: () => post(CONFIRM_OFF, { name, incarnation: lease.incarnation }),
    });
  }
  return { label: t`Confirm that it is off`, danger: true, disabled: needsRoot(), run };
}

export function Controls({ status: { disarm: disarmed, profile, resources } }: { status: HaStatus }) {
  const disabled = needs("/", "Sys.Console");
  const arm = () => runRequest(post("/cluster/ha/status/arm-ha"));
  return (
    <Card
      title={t`Failover`}
      toolbar={
        <>
          <Button
            label={t`Check capacity`}
            disabled={!resources.length && t`No guest is managed by HA`}
            run={checkCapacity}
          />
          <Button label={t`Change profile`} disabled={needs("/", "Sys.Modify")} run={chooseProfile} />
          {disarmed ? (
            <Button label={t`Arm HA`} primary disabled={disabled} run={arm} />
          ) : (
            <Button label={t`Disarm HA`} disabled={disabled} run={disarm} />
          )}
        </>
      }
    >
      <Facts
        items={{
          [t`State`]: disarmed ? <Status value={disarmed.state} /> : t`Armed`,
          [t`Profile`]: profile && `${profile.name}: ${timing(profile)}`,
        }}
      />
    </Card>
  );
}

export function Incidents() {
  const { data, error } = useApi<Result<"/cluster/ha/records">>("/cluster/ha/records");
  return (
    <Table
      title={t`Incidents`}
      query={{ data: data?.records.toReversed(), error }}
      empty={t`No node has paused, killed or reset its guests.`}
      columns={[
        { title: t`Time`, value: "time", time: true },
        { title: t`Node`, value: ({ node }) => nodeName(node) },
        { title: t`What happened`, value: "text", wrap: true },
      ]}
    />
  );
}
