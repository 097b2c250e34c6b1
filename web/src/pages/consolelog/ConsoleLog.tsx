import { type Guest, type Result, useApi } from "@/api";
import { sentences } from "@/lib/format";
import { t } from "@/lib/i18n";
import { guestPath } from "@/state";
import { Card, Loaded, LogText } from "@/ui";

// biome-ignore lint/suspicious/noControlCharactersInRegex: it removes terminal escape sequences
const CONTROLS = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)|[ -/]*[0-~])|[\x00-\x08\x0b-\x1f\x7f]/g;

export default function ConsoleLog({ guest }: { guest: Guest }) {
  const path = `${guestPath(guest)}/console-log`;
  const query = useApi<Result<"/nodes/{node}/qemu/{vmid}/console-log">>(path, {}, { pollMs: 5000 });
  const empty = sentences(t`Nothing has been logged.`, guest.type === "qemu" && t`A VM needs a serial port for this.`);
  return (
    <Card title={t`Console log (last 64 KiB)`}>
      <Loaded query={query}>{({ data }) => (data ? <LogText text={data.replace(CONTROLS, "")} /> : empty)}</Loaded>
    </Card>
  );
}
