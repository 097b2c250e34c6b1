import type { LucideIcon } from "lucide-preact";
import { errorText } from "@/api";
import { t } from "@/lib/i18n";
import { toast } from "./toasts";

export interface Action {
  label: string;
  icon?: LucideIcon;
  /** A rejected promise is shown as an error message. */
  run: () => unknown;
  /** The reason why the action is unavailable. */
  disabled?: string | false;
  danger?: boolean;
  primary?: boolean;
  /** In a menu, draw a line above the entry. */
  startsGroup?: boolean;
  /** Makes a menu entry a check box, which leaves the menu open. */
  checked?: boolean;
}

export async function perform({ run, disabled, label }: Action) {
  if (disabled) return toast(disabled, "info");
  try {
    await run();
  } catch (error) {
    toast(t`${label} failed: ${errorText(error)}`, "error");
  }
}

export function classes(...names: unknown[]): string {
  return names.filter(Boolean).join(" ");
}

/** A button. It stays focusable when disabled, so that keyboard and touch users can get the reason. */
export function Button({ iconOnly, ...action }: Action & { iconOnly?: boolean }) {
  const { label, icon: Icon, disabled } = action;
  return (
    <button
      type="button"
      class={classes("button", action.primary && "primary", action.danger && "danger", iconOnly && "icon-only")}
      aria-disabled={Boolean(disabled)}
      aria-label={iconOnly ? label : undefined}
      title={disabled || (iconOnly ? label : undefined)}
      onClick={() => perform(action)}
    >
      {Icon && <Icon />}
      {!iconOnly && label}
    </button>
  );
}
