import { signal } from "@preact/signals";
import { X } from "lucide-preact";
import { type ComponentChildren, Fragment } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { t } from "@/lib/i18n";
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
    <Dialog title={title} onClose={close} wide={wide}>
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
  children: ComponentChildren;
}

/** A native modal dialog, which traps and restores the focus. */
export function Dialog({ title, onClose, wide, children }: DialogProps) {
  const ref = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = ref.current;
    dialog?.showModal();
    dialog?.querySelector<HTMLElement>("input:enabled:not([readonly]), select:enabled, textarea")?.focus();
    return () => dialog?.close();
  }, []);

  // The owner decides whether the dialog closes. A browser lets only the first Escape be cancelled.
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
    <dialog ref={ref} class={classes(wide && "wide")} aria-label={title} onCancel={onCancel} onClose={onClosed}>
      <div class="dialog-header">
        <h2>{title}</h2>
        {onClose && <Button label={t`Close`} icon={X} iconOnly run={onClose} />}
      </div>
      {children}
    </dialog>
  );
}
