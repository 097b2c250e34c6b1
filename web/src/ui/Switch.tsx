import { classes, perform } from "./Button";

interface Props {
  label: string;
  hideLabel?: boolean;
  on: boolean;
  disabled?: string;
  set: (on: boolean) => unknown;
}

/** A check box that saves immediately. It changes only when the server has accepted the new value. */
export function Switch({ label, hideLabel, on, disabled, set }: Props) {
  function onClick(event: Event) {
    event.preventDefault();
    perform({ label, disabled, run: () => set(!on) });
  }
  return (
    <label class="inline" title={disabled}>
      <input type="checkbox" class="switch" checked={on} aria-disabled={Boolean(disabled)} onClick={onClick} />
      <span class={classes(hideLabel && "visually-hidden")}>{label}</span>
    </label>
  );
}
