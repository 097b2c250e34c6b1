import { Download } from "lucide-preact";
import { useState } from "preact/hooks";
import { type Guest, post, send, useApi } from "@/api";
import { ConsoleFrame } from "@/components/ConsoleFrame";
import { c, t } from "@/lib/i18n";
import { guestLabel, guestPath } from "@/state";
import { Button, Card, Empty, Loaded, Segmented } from "@/ui";
import type { Config } from "./config";

/** Download a .vv file for remote-viewer. It connects through the node that serves this page. */
async function downloadSpiceFile(guest: Guest) {
  const proxy = location.hostname.replace(/[[\]]/g, "");
  const settings = await send<object>(post(`${guestPath(guest)}/spiceproxy`, { proxy }));
  const lines = Object.entries(settings).map(([key, value]) => `${key}=${value}\n`);
  const link = document.createElement("a");
  link.href = URL.createObjectURL(new Blob(["[virt-viewer]\n", ...lines], { type: "application/x-virt-viewer" }));
  link.download = `vm-${guest.vmid}.vv`;
  link.click();
  URL.revokeObjectURL(link.href);
}

export default function Console({ guest }: { guest: Guest }) {
  const [mode, setMode] = useState("display");
  const query = useApi<Config>(`${guestPath(guest)}/config`, { current: 1 });
  const { vmid, node } = guest;
  if (guest.status === "stopped")
    return (
      <Card>
        <Empty>{t`${guestLabel(guest)} is stopped. The console connects when it starts.`}</Empty>
      </Card>
    );
  if (guest.type === "lxc") return <ConsoleFrame params={{ console: "lxc", vmid, node }} />;
  return (
    <Loaded query={query}>
      {(config) => {
        const hasDisplay = !/^(type=)?(none|serial)/.test(String(config.vga));
        const hasSerial = hasDisplay && config.serial0;
        const hasSpice = /(^|type=)(qxl|virtio)/.test(String(config.vga));
        return (
          <>
            {(hasSerial || hasSpice) && (
              <div class="toolbar">
                {hasSerial && (
                  <Segmented
                    label={t`Console type`}
                    options={{ display: t`Display`, serial: c("console type").t`Serial` }}
                    value={mode}
                    onChange={setMode}
                  />
                )}
                {hasSpice && (
                  <Button label={t`Open in SPICE viewer`} icon={Download} run={() => downloadSpiceFile(guest)} />
                )}
              </div>
            )}
            <ConsoleFrame
              params={{ console: "kvm", vmid, node, [hasDisplay && mode === "display" ? "novnc" : "xtermjs"]: 1 }}
            />
          </>
        );
      }}
    </Loaded>
  );
}
