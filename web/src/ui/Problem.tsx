import { t } from "@/lib/i18n";
import { explain } from "@/lib/problems";
import { link, nodes, storages } from "@/state";
import { requestedTask } from "@/state/tasks";

/** Leaving the page would not close a dialog, and closing it would lose its input. */
function preferNewTabInDialog({ currentTarget: anchor }: { currentTarget: HTMLAnchorElement }) {
  if (anchor.closest("dialog")) anchor.target = "_blank";
}

/** A link to the page that fixes a problem. */
export function FixLink({ href, label }: { href: string; label: string }) {
  return (
    <a class="fix" href={href} onClick={preferNewTabInDialog}>
      {label}
    </a>
  );
}

/** A server message as its cause and one action. `Notice` and toasts use it for errors and warnings. */
export function Problem({ text }: { text: string }) {
  const names = [...nodes.value.map(({ node }) => node), ...storages.value.map(({ storage }) => storage)];
  const { cause, advice, page, upid } = explain(text, names);
  return (
    <>
      {cause} {advice && `${advice} `}
      {page && <FixLink href={link(...page.path)} label={page.label} />}
      {!page && upid && (
        <button
          type="button"
          class="link fix"
          onClick={() => {
            requestedTask.value = { upid };
          }}
        >{t`Show task log`}</button>
      )}
    </>
  );
}
