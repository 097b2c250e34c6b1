import { signal } from "@preact/signals";
import { X } from "lucide-preact";
import { Problem } from "./Problem";

export type Tone = "ok" | "warning" | "error" | "info" | "neutral";
interface Toast {
  text: string;
  tone: Tone;
}

const VISIBLE_MS = 4000;
const staysVisible = (tone: Tone) => tone === "error" || tone === "warning";
const toasts = signal<Toast[]>([]);

function dismiss(entry: Toast) {
  toasts.value = toasts.value.filter((other) => other !== entry);
}

/** Show a short message. Errors and warnings stay until they are dismissed. */
export function toast(text: string, tone: Tone = "ok") {
  const entry = { text, tone };
  toasts.value = [...toasts.value.filter((other) => other.text !== text).slice(-3), entry];
  if (!staysVisible(tone)) setTimeout(() => dismiss(entry), VISIBLE_MS);
}

export function Toasts() {
  return (
    <div class="toasts" role="status">
      {toasts.value.map((entry) => (
        <div key={entry.text} class={`toast ${entry.tone}`}>
          <span>{staysVisible(entry.tone) ? <Problem text={entry.text} /> : entry.text}</span>
          <button type="button" class="button icon-only" aria-label="Dismiss" onClick={() => dismiss(entry)}>
            <X />
          </button>
        </div>
      ))}
    </div>
  );
}
