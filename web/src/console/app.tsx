/** The console document, at `/?console=kvm|lxc|shell&vmid=ID&node=NAME`. The UI embeds it or opens it in a window. */

import { ExternalLink, Keyboard, Maximize } from "lucide-preact";
import { render } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { errorText, type Guest, get, url, useQuery } from "@/api";
import { session } from "@/api/credentials";
import { t } from "@/lib/i18n";
import { guestPath } from "@/state/cluster";
import { Button } from "@/ui/Button";
import "@fontsource-variable/inter/wght.css";
import "@/styles/base.css";
import "@/styles/components.css";
import "@/styles/forms.css";
import type { Connection, Listener } from "./connection";
import { SendKeys } from "./SendKeys";
import "./console.css";

const query = new URLSearchParams(location.search);
const CONNECTING = t`Connecting…`;
const CONNECTED = t`Connected`;

async function targetPath(): Promise<string> {
  if (query.get("console") === "shell") return url`/nodes/${query.get("node")}`;
  // The node in the link is out of date after a migration.
  const guests = await get<Guest[]>("/cluster/resources", { type: "vm" });
  const guest = guests.find(({ vmid }) => vmid === Number(query.get("vmid")));
  return guest
    ? guestPath(guest)
    : url`/nodes/${query.get("node")}/${query.get("console") === "kvm" ? "qemu" : "lxc"}/${query.get("vmid")}`;
}

async function connect(screen: HTMLElement, listener: Listener): Promise<Connection> {
  if (!session.value) throw new Error(t`Log in at ${location.origin} first.`);
  const isDisplay = query.get("console") === "kvm" && !query.has("xtermjs");
  const [client, path] = await Promise.all([isDisplay ? import("./vnc") : import("./terminal"), targetPath()]);
  return client.connect(screen, path, listener);
}

/** Return the VM's keyboard layout, if it has one and the user may read it. */
async function loadKeyboard(): Promise<string | undefined> {
  return (await get<{ keyboard?: string }>(`${await targetPath()}/config`, { current: 1 })).keyboard;
}

function Console() {
  const screen = useRef<HTMLDivElement>(null);
  const [connection, setConnection] = useState<Connection>();
  const [status, setStatus] = useState(CONNECTING);
  const [showKeys, setShowKeys] = useState(false);
  const keyboard = useQuery(connection?.press ? "keyboard" : null, loadKeyboard, { live: false }).data;

  function reconnect() {
    if (!screen.current) return;
    connection?.close();
    setConnection(undefined);
    setStatus(CONNECTING);
    const listener: Listener = {
      onOpen: () => setStatus(CONNECTED),
      onClose: (reason) => setStatus(reason || t`Disconnected`),
    };
    connect(screen.current, listener).then(setConnection, (error) => setStatus(errorText(error)));
  }

  // The console receives Tab, so keyboard users need another way in and out.
  function onKeyDown(event: KeyboardEvent) {
    if (event.key !== "F2" || !event.shiftKey) return;
    event.stopPropagation();
    if (screen.current?.contains(document.activeElement)) document.querySelector("button")?.focus();
    else connection?.focus();
  }

  useEffect(reconnect, []);
  useEffect(() => {
    // Taking the focus from a form would send its input, perhaps a password, to the guest.
    if (status === CONNECTED && !parent.document.querySelector("dialog[open]")) connection?.focus();
  }, [status, connection]);

  return (
    <main class="console" onKeyDownCapture={onKeyDown}>
      <div class="toolbar">
        <span role="status" class={status === CONNECTED ? "badge ok" : ""}>
          {status}
        </span>
        {status !== CONNECTED && status !== CONNECTING && <Button label={t`Reconnect`} primary run={reconnect} />}
        <span class="grow">
          <small>{t`Shift+F2 releases the keyboard`}</small>
        </span>
        <Button label={t`Send keys`} icon={Keyboard} run={() => setShowKeys(!showKeys)} />
        {document.fullscreenEnabled && (
          <Button label={t`Full screen`} icon={Maximize} iconOnly run={() => screen.current?.requestFullscreen()} />
        )}
        {parent !== window && (
          <Button
            label={t`Open in a window`}
            icon={ExternalLink}
            iconOnly
            run={() => open(location.href, "_blank", "width=1024,height=820")}
          />
        )}
      </div>
      {showKeys && connection && <SendKeys connection={connection} keyboard={keyboard} />}
      <div ref={screen} class="screen" />
    </main>
  );
}

document.title = t`Console ${query.get("vmid") ?? query.get("node")} · Kvorum`;
render(<Console />, document.body);
