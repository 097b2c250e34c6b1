import { signal } from "@preact/signals";

export type Tone = "ok" | "warning" | "error" | "info" | "neutral";
interface Toast {
  text: string;
  tone: Tone;
}

const VISIBLE_MS = 4000;
export const staysVisible = (tone: Tone) => tone === "error" || tone === "warning";
export const toasts = signal<Toast[]>([]);

export function dismiss(entry: Toast) {
  toasts.value = toasts.value.filter((other) => other !== entry);
}

/** Show a short message. Errors and warnings stay until they are dismissed. */
export function toast(text: string, tone: Tone = "ok") {
  const entry = { text, tone };
  toasts.value = [...toasts.value.filter((other) => other.text !== text).slice(-3), entry];
  if (!staysVisible(tone)) setTimeout(() => dismiss(entry), VISIBLE_MS);
}
