/** What the VNC and terminal consoles have in common. */
import { API_ROOT, encode, post, type Result, send } from "@/api";
import type { Chord } from "./keystrokes";

export interface Connection {
  /** Sends text to a terminal. */
  type?: (text: string) => void;
  /** Presses keys on a display. */
  press?: (chord: Chord) => void;
  /** Buttons for keys that a browser or phone keyboard cannot send. */
  keys: Record<string, () => void>;
  focus: () => void;
  close: () => void;
}

export interface Listener {
  onOpen: () => void;
  onClose: (reason?: string) => void;
}

/** Request a single-use console ticket for a node or guest path. */
export async function consoleTicket(path: string, proxy: "vncproxy" | "termproxy") {
  const params = proxy === "vncproxy" ? { websocket: 1 } : {};
  const { user, ticket, port } = await send<Result<"/nodes/{node}/termproxy", "post">>(
    post(`${path}/${proxy}`, params),
  );
  return {
    user,
    ticket,
    address: `wss://${location.host}${API_ROOT}${path}/vncwebsocket?${encode({ port, vncticket: ticket })}`,
  };
}
