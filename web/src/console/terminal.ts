import { FitAddon } from "@xterm/addon-fit";
import { Terminal } from "@xterm/xterm";
import { t } from "@/lib/i18n";
import "@xterm/xterm/css/xterm.css";
import { type Connection, consoleTicket, type Listener } from "./connection";

const PING_MS = 30_000;

/** Connect xterm.js using the termproxy frames: `0:LENGTH:DATA` for input, `1:COLS:ROWS:` for the size, `2` to ping. */
export async function connect(screen: HTMLElement, path: string, listener: Listener): Promise<Connection> {
  const { user, ticket, address } = await consoleTicket(path, "termproxy");
  const terminal = new Terminal({
    fontSize: 14,
    fontFamily: getComputedStyle(screen).getPropertyValue("--mono"),
    scrollback: 10_000,
  });
  const fit = new FitAddon();
  terminal.loadAddon(fit);
  terminal.open(screen);

  const socket = new WebSocket(address, "binary");
  const write = (frame: string) => socket.readyState === WebSocket.OPEN && socket.send(frame);
  const sendSize = () => write(`1:${terminal.cols}:${terminal.rows}:`);
  function type(text: string) {
    // A large paste would exceed the gateway's frame size.
    for (const [chunk] of text.matchAll(/.{1,2048}/gsu)) write(`0:${new Blob([chunk]).size}:${chunk}`);
  }

  let accepted = false;
  socket.binaryType = "arraybuffer";
  socket.onopen = () => write(`${user}:${ticket}\n`);
  socket.onclose = (event) => listener.onClose(event.reason);
  socket.onmessage = (event) => {
    terminal.write(new Uint8Array(event.data, accepted ? 0 : "OK".length));
    if (accepted) return;
    accepted = true;
    sendSize();
    listener.onOpen();
  };
  terminal.onData(type);
  terminal.onResize(sendSize);
  const resizes = new ResizeObserver(() => fit.fit());
  resizes.observe(screen);
  const ping = setInterval(() => write("2"), PING_MS);

  return {
    type,
    keys: {
      "Ctrl+C": () => type("\x03"),
      Esc: () => type("\x1b"),
      Tab: () => type("\t"),
      [t`Up`]: () => type("\x1b[A"),
    },
    focus: () => terminal.focus(),
    close() {
      clearInterval(ping);
      resizes.disconnect();
      socket.close();
      terminal.dispose();
    },
  };
}
