import RFB from "@novnc/novnc";
import { type Connection, consoleTicket, type Listener } from "./connection";
import { type Chord, KEY } from "./keystrokes";

export async function connect(screen: HTMLElement, path: string, listener: Listener): Promise<Connection> {
  const { address } = await consoleTicket(path, "vncproxy");
  const rfb = new RFB(screen, address, { wsProtocols: ["binary"] });
  let closed = false;
  rfb.scaleViewport = true;
  rfb.background = "black";
  rfb.addEventListener("connect", listener.onOpen);
  rfb.addEventListener("disconnect", () => {
    closed = true;
    listener.onClose();
  });
  function press(chord: Chord) {
    for (const [keysym, code] of chord) rfb.sendKey(keysym, code, true);
    for (const [keysym, code] of chord.toReversed()) rfb.sendKey(keysym, code, false);
  }
  return {
    press,
    keys: {
      "Ctrl+Alt+Del": () => press([KEY.control, KEY.alt, KEY.delete]),
      Windows: () => press([KEY.windows]),
      Esc: () => press([KEY.escape]),
      Tab: () => press([KEY.tab]),
      Backspace: () => press([KEY.backspace]),
    },
    focus: () => rfb.focus(),
    close: () => closed || rfb.disconnect(),
  };
}
