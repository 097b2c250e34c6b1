import { X } from "lucide-preact";
import { t } from "@/lib/i18n";
import { Problem } from "./Problem";
import { dismiss, staysVisible, toasts } from "./toasts";

export function Toasts() {
  return (
    <div class="toasts" role="status">
      {toasts.value.map((entry) => (
        <div key={entry.text} class={`toast ${entry.tone}`}>
          <span>{staysVisible(entry.tone) ? <Problem text={entry.text} /> : entry.text}</span>
          <button type="button" class="button icon-only" aria-label={t`Dismiss`} onClick={() => dismiss(entry)}>
            <X />
          </button>
        </div>
      ))}
    </div>
  );
}
