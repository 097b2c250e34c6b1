import type { ComponentChildren } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import type { ApiRequest } from "@/api";
import { cliCommand } from "@/lib/cli";
import { t, verbatim } from "@/lib/i18n";
import { Button, classes } from "./Button";
import { Dialog, openDialog } from "./Dialog";
import { Copyable, Notice } from "./display";
import { FormField } from "./FormField";
import type { Values } from "./fields";
import { TaskView } from "./tasks";
import { type Form, REVIEW_STEP, useForm } from "./useForm";

export type { Form };

/** Open a form, or a wizard if its fields have a `step`. */
export async function openForm<Response = unknown>(form: Form<Response>) {
  const loaded = { ...form.initial, ...(await form.load?.()) };
  openDialog((close) => <FormDialog form={form} loaded={loaded} close={close} />);
}

/** Ask before a destructive request. `consequence` says what will be lost. */
export function confirmAction(
  title: string,
  consequence: ComponentChildren,
  request: ApiRequest,
  submitLabel = t`Remove`,
) {
  return openForm({ title, intro: consequence, request: () => request, submitLabel, danger: true });
}

function Failure({ text, rebase }: { text: string; rebase?: () => unknown }) {
  if (!rebase || !text.includes("file change by other user")) return <Notice tone="error">{text}</Notice>;
  return (
    <Notice tone="error">
      <p>{t`This configuration changed after you opened the dialog. Nothing was saved.`}</p>
      <Button label={t`Reload and keep my edits`} run={rebase} />
    </Notice>
  );
}

function DiscardPrompt({ keep, discard }: { keep: () => void; discard: () => void }) {
  const element = useRef<HTMLDivElement>(null);
  useLayoutEffect(() => {
    const previous = document.activeElement as HTMLElement | null;
    element.current?.querySelector("button")?.focus();
    return () => previous?.focus();
  }, []);
  return (
    <div ref={element} class="dialog-footer discard warning" role="alertdialog" aria-label={t`Discard your changes?`}>
      <strong>{t`Discard your changes?`}</strong>
      <Button label={t`Keep editing`} run={keep} />
      <Button label={t`Discard`} danger run={discard} />
    </div>
  );
}

function FormDialog<Response>({ form, loaded, close }: { form: Form<Response>; loaded: Values; close: () => void }) {
  const state = useForm(form, loaded, close);
  const { fields, request, step, steps, busy, upid } = state;
  const element = useRef<HTMLFormElement>(null);
  const focus = (selector: string) => element.current?.querySelector<HTMLElement>(selector)?.focus();
  useLayoutEffect(() => focus(step === REVIEW_STEP ? "[type=submit]" : ".wizard .field:not([hidden]) [name]"), [step]);
  // On a phone, the steps are wider than the dialog.
  useLayoutEffect(() => {
    element.current?.querySelector("[aria-current=step]")?.scrollIntoView({ block: "nearest", inline: "center" });
  }, [step]);
  useLayoutEffect(
    () => focus(verbatim("[aria-invalid=true]:not(fieldset), [aria-invalid=true] input")),
    [state.rejections],
  );

  const secrets = fields.filter((field) => field.secret || field.type === "password").map((field) => field.name);
  const command = form.cli?.(state.submitted) ?? (request && cliCommand(request, secrets));
  const isTaskRunning = busy && Boolean(upid);
  const danger = typeof form.danger === "function" ? form.danger(state.submitted) : form.danger;
  const [asking, setAsking] = useState(false);
  const dismiss = () => (state.isDirty && !busy ? setAsking(!asking) : close());

  function onSubmit(event: Event) {
    event.preventDefault();
    setAsking(false);
    state.submit();
  }

  return (
    <Dialog title={form.title} onClose={dismiss} wide={Boolean(step)}>
      <form ref={element} class={classes(step && "wizard")} noValidate onSubmit={onSubmit}>
        {step && (
          <nav class="steps" aria-label={t`Steps`}>
            {steps.map((name) => (
              <button key={name} type="button" aria-current={name === step && "step"} onClick={() => state.goTo(name)}>
                {name}
              </button>
            ))}
          </nav>
        )}
        <div class="dialog-body">
          {state.failure && <Failure text={state.failure} rebase={form.load && state.rebase} />}
          {form.intro &&
            (form.danger === true ? <Notice tone="warning">{form.intro}</Notice> : <div>{form.intro}</div>)}
          <div class="fields" hidden={isTaskRunning || !fields.length || step === REVIEW_STEP}>
            {fields.map((field) => (
              <FormField
                key={field.name + field.label}
                field={field}
                values={state.values}
                error={state.errors[field.name]}
                hidden={field.step !== step || (field.advanced && !state.advanced)}
                isEdited={state.edited.has(field.name)}
                onChange={(value, byUser) => state.change(field, value, byUser)}
                onProblem={(text) => state.problems.set(field.name, text)}
                set={state.set}
              />
            ))}
          </div>
          {!isTaskRunning && step === REVIEW_STEP && form.review?.(state.submitted)}
          {!isTaskRunning && form.preview?.(state.submitted, state.initial)}
          {!busy && state.blocked && <Notice tone="warning">{state.blocked}</Notice>}
          {state.isAsking && <span aria-busy="true" hidden />}
          {upid && <TaskView key={upid} upid={upid} />}
          {command && (
            <details class="cli">
              <summary>{t`CLI command`}</summary>
              <Copyable text={command} />
            </details>
          )}
        </div>
        {asking && <DiscardPrompt keep={() => setAsking(false)} discard={close} />}
        <div class="dialog-footer" hidden={asking}>
          {fields.some((field) => field.advanced && field.step === step) && (
            <label class="inline">
              <input type="checkbox" checked={state.advanced} onChange={() => state.setAdvanced(!state.advanced)} />
              {t`Advanced`}
            </label>
          )}
          <Button label={busy ? t`Continue in background` : t`Cancel`} run={step ? dismiss : close} />
          {step && step !== steps[0] && !busy && (
            <Button label={t`Back`} run={() => state.goTo(steps[steps.indexOf(step) - 1])} />
          )}
          <button
            type="submit"
            class={classes("button primary", danger && "danger")}
            aria-disabled={busy || Boolean(state.blocked)}
          >
            {busy && <span class="spinner" />}
            {state.nextStep ? t`Next` : (form.submitLabel ?? t`Save`)}
          </button>
        </div>
      </form>
    </Dialog>
  );
}
