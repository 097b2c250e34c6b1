import { useEffect, useRef, useState } from "preact/hooks";
import { ApiError, errorText, type Guest, post, send } from "@/api";
import { t, verbatim } from "@/lib/i18n";
import { plainText } from "@/lib/problems";
import { guestLabel, guestPath } from "@/state";
import { Button, Card, Empty, Notice } from "@/ui";
import "./monitor.css";

const ENTRIES_MAX = 100;
const TEXT_MAX = 2_000_000;
const SUGGESTIONS = verbatim(["help", "info status", "info block", "info network", "info balloon", "info migrate"]);

interface Entry {
  id: number;
  command: string;
  /** Undefined until the response arrives. */
  output?: string;
  failed?: boolean;
}

/** Keep the newest entries that fit the limits. */
function newest(entries: Entry[]): Entry[] {
  const kept = entries.slice(-ENTRIES_MAX);
  let size = kept.reduce((sum, entry) => sum + (entry.output?.length ?? 0), 0);
  while (size > TEXT_MAX) size -= kept.shift()?.output?.length ?? 0;
  return kept;
}

async function ask(guest: Guest, command: string): Promise<Partial<Entry>> {
  try {
    const output = await send<string>(post(`${guestPath(guest)}/monitor`, { command }));
    return { output: output.replaceAll("\r", "").trimEnd(), failed: output.startsWith("ERROR: ") };
  } catch (error) {
    const { fields, status } = error instanceof ApiError ? error : new ApiError("");
    // The rest of a denial is advice for the command line.
    const text = status === 403 ? errorText(error).split("\n")[0] : errorText(error);
    return { output: fields.command ?? plainText(text), failed: true };
  }
}

function Session({ guest }: { guest: Guest }) {
  const [entries, setEntries] = useState<Entry[]>([]);
  const [text, setText] = useState("");
  // `position` equals the number of commands while the user edits a new line, which `draft` keeps.
  const history = useRef({ commands: [] as string[], position: 0, draft: "" }).current;
  const queue = useRef({ count: 0, last: Promise.resolve() }).current;
  const input = useRef<HTMLInputElement>(null);
  const log = useRef<HTMLDivElement>(null);
  const isStopped = guest.status === "stopped";
  useEffect(() => input.current?.focus(), [isStopped]);
  useEffect(() => {
    log.current?.scrollTo(0, log.current.scrollHeight);
  }, [entries]);

  function run(command: string) {
    input.current?.focus();
    if (!command) return;
    if (history.commands.at(-1) !== command) history.commands = [...history.commands, command].slice(-ENTRIES_MAX);
    history.position = history.commands.length;
    const id = ++queue.count;
    setEntries((all) => newest([...all, { id, command }]));
    // Commands reach the VM in the order in which they were typed.
    queue.last = queue.last.then(async () => {
      const result = await ask(guest, command);
      setEntries((all) => newest(all.map((entry) => (entry.id === id ? { ...entry, ...result } : entry))));
    });
  }

  function submit() {
    run(input.current?.value.trim() ?? "");
    setText("");
  }

  function onKeyDown(event: KeyboardEvent) {
    if (event.isComposing) return;
    if (event.key === "Enter") return submit();
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (!step) return;
    event.preventDefault();
    const { commands, position } = history;
    if (position === commands.length) history.draft = input.current?.value ?? "";
    history.position = Math.max(0, Math.min(commands.length, position + step));
    setText(commands[history.position] ?? history.draft);
  }

  const stopped = t`${guestLabel(guest)} is stopped. Start it to use its monitor.`;
  if (isStopped && !entries.length)
    return (
      <Card>
        <Empty>{stopped}</Empty>
      </Card>
    );
  return (
    <Card title={t`QEMU monitor`} toolbar={<Button label={t`Clear`} run={() => setEntries([])} />}>
      <div class="monitor">
        {isStopped && <Notice>{stopped}</Notice>}
        {/* biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll */}
        <div ref={log} class="log" role="log" aria-label={t`Monitor output`} tabIndex={0}>
          {!entries.length && t`Type a command, or choose one below. The up and down keys recall earlier commands.`}
          {entries.map(({ id, command, output, failed }) => (
            <div key={id} class="monitor-entry">
              <strong>{`> ${command}`}</strong>
              <div class={failed ? "error" : undefined}>{output ?? t`Running…`}</div>
            </div>
          ))}
        </div>
        {!isStopped && (
          <>
            <div class="monitor-line">
              <input
                ref={input}
                aria-label={t`Monitor command`}
                placeholder={t`Command`}
                autocomplete="off"
                autocapitalize="off"
                spellcheck={false}
                value={text}
                onInput={(event) => setText(event.currentTarget.value)}
                onKeyDown={onKeyDown}
              />
              <Button label={t`Run`} primary run={submit} />
            </div>
            <div class="toolbar">
              {SUGGESTIONS.map((command) => (
                <Button key={command} label={command} run={() => run(command)} />
              ))}
            </div>
          </>
        )}
      </div>
    </Card>
  );
}

export default function Monitor({ guest }: { guest: Guest }) {
  return <Session key={guest.vmid} guest={guest} />;
}
