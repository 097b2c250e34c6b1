/** Banners for firewall and network changes that await confirmation or were rolled back. */

import { useEffect, useState } from "preact/hooks";
import { type ApiRequest, del, get, invalidate, post, type Row, send, url, useQuery } from "@/api";
import { dateTime } from "@/lib/format";
import { jt, t } from "@/lib/i18n";
import { canAnywhere, link, needs, route } from "@/state";
import { preference } from "@/state/preferences";
import { Button, Notice, toast } from "@/ui";
import "@/styles/admin.css";

type Change = Row<"/cluster/rollbacks">;

const POLL_MS = 5000;
const NOTICES_MAX = 2;
/** The time of the last rollback that was dismissed in this browser. */
const dismissed = preference<string>("rollback-dismissed", "0");

function describe({ type, name }: Change): { title: string; page: string[]; denied?: string } {
  const [level, id] = name.split("/");
  switch (level) {
    case "nodes":
      return {
        title: type === "network" ? t`network of ${id}` : t`firewall of ${id}`,
        page: ["node", id, type],
        denied: needs(`/nodes/${id}`, "Sys.Modify"),
      };
    case "guests":
      return {
        title: t`firewall of guest ${id}`,
        page: ["guest", id, type],
        denied: needs(`/vms/${id}`, "VM.Config.Network"),
      };
    case "vnets":
      return {
        title: t`firewall of vnet ${id}`,
        page: ["datacenter", "sdn"],
        denied: canAnywhere("SDN.Allocate") ? undefined : t`Requires SDN.Allocate`,
      };
    default:
      return { title: t`datacenter firewall`, page: ["datacenter", type], denied: needs("/", "Sys.Modify") };
  }
}

function requests({ type, name }: Change): [keep: ApiRequest, revert: ApiRequest] {
  const [firewall, network] = ["/cluster/rollbacks/firewall", url`/nodes/${name.split("/")[1]}/network`];
  return type === "firewall"
    ? [post(`${firewall}/confirm`, { name }), post(`${firewall}/revert`, { name })]
    : [post(`${network}-confirm`), del(network)];
}

/** It keeps counting without the server, because the change may have cut the connection. */
function Countdown({ change, deadline }: { change: Change; deadline: number }) {
  const [, setTick] = useState(0);
  const seconds = Math.max(0, Math.ceil((deadline - performance.now()) / 1000));
  useEffect(() => {
    const timer = setInterval(() => setTick((tick) => tick + 1), 1000);
    return () => clearInterval(timer);
  }, []);
  useEffect(() => void (seconds || invalidate()), [seconds > 0]);

  const { title, page, denied } = describe(change);
  const [keep, revert] = requests(change);
  const run = (request: ApiRequest, done: string) => () => send(request).then(() => toast(done));
  return (
    <Notice tone="warning">
      <div class="rollback">
        <p>
          <span role="status">{jt`The change to the ${<a href={link(...page)}>{title}</a>} will be rolled back`}</span>{" "}
          <strong role="timer">{seconds ? t`in ${seconds} s` : t`now`}</strong>.{" "}
          {t`Check that you can open a new connection before you keep it.`}
        </p>
        <Button
          label={t`Keep the change`}
          primary
          disabled={denied}
          run={run(keep, t`The change to the ${title} was kept.`)}
        />
        <Button
          label={t`Revert now`}
          disabled={denied}
          run={run(revert, t`The change to the ${title} was reverted.`)}
        />
      </div>
    </Notice>
  );
}

function RolledBack({ change }: { change: Change }) {
  const { title, page } = describe(change);
  const cause = change.cause?.replace(/^the network change was rolled back: /, "") ?? t`it was not confirmed`;
  const dismiss = () => {
    dismissed.value = String(change.time);
  };
  return (
    <Notice tone="warning">
      <div class="rollback">
        <p>{jt`${<strong>{jt`The change to the ${<a href={link(...page)}>{title}</a>} was rolled back`}</strong>} at ${dateTime(change.time)}: ${cause}. The earlier settings apply.`}</p>
        {Number(change.time) > Number(dismissed.value) && <Button label={t`Dismiss notice`} run={dismiss} />}
      </div>
    </Notice>
  );
}

export function Rollbacks() {
  const load = async () => ({ changes: await get<Change[]>("/cluster/rollbacks"), loadedAt: performance.now() });
  const { changes = [], loadedAt = 0 } = useQuery("rollbacks", load, { pollMs: POLL_MS }).data ?? {};
  // A dismissed notice stays on the page that it is about.
  const isShown = (change: Change) =>
    Number(change.time) > Number(dismissed.value) || describe(change).page.join() === route.value.join();
  const notices = changes.filter((change) => change.time && isShown(change));
  return (
    <>
      {changes.map(
        (change) =>
          change.remaining !== undefined && (
            <Countdown key={change.type + change.name} change={change} deadline={loadedAt + change.remaining * 1000} />
          ),
      )}
      {notices
        .sort((a, b) => Number(a.time) - Number(b.time))
        .slice(-NOTICES_MAX)
        .map((change) => (
          <RolledBack key={change.type + change.name} change={change} />
        ))}
    </>
  );
}
