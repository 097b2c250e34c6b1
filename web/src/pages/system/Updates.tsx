import { FileText, List, PackageCheck, RotateCw } from "lucide-preact";
import { post, type Result, type Row, url, useApi } from "@/api";
import { t, verbatim } from "@/lib/i18n";
import { cannotUpdate, startUpdate } from "@/pages/update/start";
import { can, link, needs } from "@/state";
import { Badge, Button, Copyable, Loaded, Notice, Preformatted, runRequest, showDialog, Table, type Tone } from "@/ui";

type Update = Row<"/nodes/{node}/apt/update">;

const ACTIONS: Record<string, string> = {
  install: t`New`,
  downgrade: t`Downgrade`,
  remove: t`Removed`,
  keep: t`Held back`,
};

function notesOf({ Action, Security, NeedsReboot }: Update): [string, Tone][] {
  const notes: [string, Tone][] = [
    [ACTIONS[Action], Action === "install" ? "neutral" : "warning"],
    [Security ? t`Security` : "", "error"],
    [NeedsReboot ? t`Reboot` : "", "info"],
  ];
  return notes.filter(([text]) => text);
}

function Changelog({ node, update }: { node: string; update: Update }) {
  const params = { name: update.Package, version: update.Version };
  const query = useApi<string>(url`/nodes/${node}/apt/changelog`, params, { live: false });
  return <Loaded query={query}>{(text) => <Preformatted>{text}</Preformatted>}</Loaded>;
}

function Versions({ node }: { node: string }) {
  const query = useApi<Result<"/nodes/{node}/apt/versions">>(url`/nodes/${node}/apt/versions`, {}, { live: false });
  const line = ({
    Package,
    OldVersion,
    CurrentState,
    RunningKernel,
    ManagerVersion,
  }: Row<"/nodes/{node}/apt/versions">) =>
    `${Package}: ${OldVersion}${CurrentState === "Installed" ? "" : ` (${CurrentState})`}${
      RunningKernel ? verbatim(` (running: ${ManagerVersion}, kernel ${RunningKernel})`) : ""
    }`;
  return (
    <Loaded query={query}>{(rows) => <Copyable text={rows.map(line).join("\n") || t`None is installed.`} />}</Loaded>
  );
}

function RebootNotice({ node }: { node: string }) {
  const { data } = useApi<Result<"/nodes/{node}/reboot-required">>(url`/nodes/${node}/reboot-required`);
  if (!data?.required) return null;
  return (
    <Notice tone="warning">
      <p>{t`${node} needs a reboot: ${data.reasons.join("; ")}.`}</p>
      {can("/", "Sys.Audit") && <a class="button" href={link("node", node, "maintenance")}>{t`Open Maintenance`}</a>}
    </Notice>
  );
}

export default function Updates({ node }: { node: string }) {
  const path = url`/nodes/${node}/apt/update`;
  const denied = needs(`/nodes/${node}`, "Sys.Modify");
  const query = useApi<Update[]>(denied ? null : path, { all: true });
  return (
    <>
      <RebootNotice node={node} />
      <Table
        title={t`Updates`}
        query={denied ? { data: [] } : query}
        rowKey={(update) => update.Package}
        empty={denied || t`The package lists have no updates. They are refreshed once a day.`}
        toolbar={
          <>
            <Button label={t`Refresh`} icon={RotateCw} disabled={denied} run={() => runRequest(post(path))} />
            <Button
              label={t`Upgrade`}
              icon={PackageCheck}
              primary
              disabled={cannotUpdate()}
              run={() => startUpdate(node)}
            />
            <Button
              label={t`Package versions`}
              icon={List}
              run={() => showDialog(t`Package versions of ${node}`, <Versions node={node} />)}
            />
          </>
        }
        columns={[
          { title: t`Package`, value: verbatim("Package") },
          { title: t`Installed`, value: "OldVersion", secondary: true },
          { title: t`Available`, value: (update) => (update.Action === "remove" ? "" : update.Version) },
          {
            title: t`Notes`,
            value: (update) =>
              notesOf(update)
                .map(([text]) => text)
                .join(" "),
            render: (update) =>
              notesOf(update).length > 0 &&
              notesOf(update).flatMap(([text, tone]) => [
                <Badge key={text} tone={tone}>
                  {text}
                </Badge>,
                " ",
              ]),
          },
          { title: t`Origin`, value: verbatim("Origin"), wideOnly: true },
          { title: t`Description`, value: verbatim("Title"), wideOnly: true, wrap: true },
        ]}
        actions={(update) => [
          {
            label: t`Changelog`,
            icon: FileText,
            run: () => showDialog(t`Changelog of ${update.Package}`, <Changelog node={node} update={update} />, true),
          },
        ]}
      />
    </>
  );
}
