import { type ApiRequest, send } from "@/api";
import { t } from "@/lib/i18n";
import { classes, perform } from "./Button";
import type { Column } from "./tableRows";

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

/** A table's Enabled column. `of` gives a row's name and state, and the request that changes the state. */
export function switchColumn<T>(
  of: (row: T) => { name: unknown; on: boolean; disabled?: string; request: (on: boolean) => ApiRequest },
): Column<T> {
  return {
    title: t`Enabled`,
    value: (row) => Number(of(row).on),
    render(row) {
      const { name, request, ...state } = of(row);
      return <Switch {...state} label={t`Enable ${name}`} hideLabel set={(on) => send(request(on))} />;
    },
  };
}
