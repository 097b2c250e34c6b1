import { signal } from "@preact/signals";
import { X } from "lucide-preact";
import { type ComponentChildren, Fragment } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { t, verbatim } from "@/lib/i18n";
import { Button, classes } from "./Button";

const dialogs = signal<{ id: number; content: ComponentChildren }[]>([]);
let lastId = 0;

/** Mount a dialog outside the current page, so that navigation and reloaded data do not reset it. */
export function openDialog(render: (close: () => void) => ComponentChildren) {
  const id = ++lastId;
  const close = () => {
    dialogs.value = dialogs.value.filter((dialog) => dialog.id !== id);
  };
  dialogs.value = [...dialogs.value, { id, content: render(close) }];
}

/** Show read-only content in a dialog. */
export function showDialog(title: string, content: ComponentChildren, wide = false) {
  openDialog((close) => (
    <Dialog title={title} onClose={close} wide={wide} readOnly>
      <div class="dialog-body">{content}</div>
    </Dialog>
  ));
}

export function Dialogs() {
  return (
    <div>
      {dialogs.value.map(({ id, content }) => (
        <Fragment key={id}>{content}</Fragment>
      ))}
    </div>
  );
}

interface DialogProps {
  title: string;
  /** Omit for a dialog that cannot be dismissed. */
  onClose?: () => void;
  wide?: boolean;
  /** The content has no buttons that end the dialog, so it gets a Close button. */
  readOnly?: boolean;
  children: ComponentChildren;
}

/** What gets the focus, best first. Enter must not confirm a loss unasked, nor press a button that has no text. */
const FIRST_FOCUS = verbatim([
  "input:enabled:not([readonly], [type=search], .table *, .dialog-footer *), select:enabled, textarea",
  "[type=submit]:not(.danger)",
  ".dialog-footer button",
]);

function focusFirst(dialog: HTMLElement) {
  const candidates = FIRST_FOCUS.flatMap((selector) => [...dialog.querySelectorAll<HTMLElement>(selector)]);
  candidates.find((element) => element.getClientRects().length)?.focus();
}

/** Return whether Escape may close suggestions or a menu, clear a search or end a composition. */
function isEscapeForControl({ target, isComposing }: KeyboardEvent) {
  const isInput = target instanceof HTMLInputElement;
  if (isInput && (target.list || (target.type === "search" && target.value))) return true;
  return isComposing || document.querySelector(".menu:popover-open") !== null;
}

/** A native modal dialog, which traps and restores the focus. */
export function Dialog({ title, onClose, wide, readOnly, children }: DialogProps) {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    if (dialog) focusFirst(dialog);
    return () => dialog?.close();
  }, []);

  // The owner decides whether the dialog closes. A browser would close it for a frame, and keys would miss it.
  function onKeyDown(event: KeyboardEvent) {
    if (event.key !== "Escape" || event.defaultPrevented || isEscapeForControl(event)) return;
    event.preventDefault();
    onClose?.();
  }
  // Other close requests, such as a phone's Back button, cannot always be cancelled.
  function onCancel(event: Event) {
    if (event.target !== ref.current || !event.cancelable) return;
    event.preventDefault();
    onClose?.();
  }
  function onClosed() {
    if (!ref.current?.isConnected) return;
    ref.current.showModal();
    onClose?.();
  }

  return (
    <dialog
      ref={ref}
      class={classes(wide && "wide")}
      aria-label={title}
      onKeyDown={onKeyDown}
      onCancel={onCancel}
      onClose={onClosed}
    >
      <div class="dialog-header">
        <h2>{title}</h2>
        {onClose && !readOnly && <Button label={t`Close`} icon={X} iconOnly run={onClose} />}
      </div>
      {children}
      {onClose && readOnly && (
        <div class="dialog-footer">
          <Button label={t`Close`} run={onClose} />
        </div>
      )}
    </dialog>
  );
}
