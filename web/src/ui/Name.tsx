const WHOLE_UP_TO = 18;
const TAIL = 10;
const GRAPHEMES = new Intl.Segmenter();
const DOMAIN = /(\.[a-z][\w-]*)*\.[a-z]{2,}$/i;

// Browsers copy each box of a name as a line of its own, and a shell would run each line.
addEventListener("copy", (event) => {
  const selection = getSelection();
  if (!selection) return;
  let text = String(selection);
  for (const box of document.querySelectorAll(".name > span + span")) {
    const before = box.previousSibling!;
    if (!selection.containsNode(before, true) || !selection.containsNode(box, true)) continue;
    const range = selection.getRangeAt(0);
    const end = before.textContent!.slice(before.contains(range.startContainer) ? -1 : 0);
    const start = box.textContent.slice(0, box.contains(range.endContainer) ? 1 : undefined);
    text = text.replace(`${end}\n${start}`, () => end + start);
  }
  if (text === String(selection)) return;
  event.clipboardData?.setData("text/plain", text);
  event.preventDefault();
});

/**
 * A name that is shortened in the middle if it does not fit, because similar names tend to differ at their end.
 * A domain is shortened first, because most hosts share it.
 */
export function Name({ text }: { text: string }) {
  const domain = text.match(DOMAIN)?.[0] ?? "";
  const host = text.slice(0, text.length - domain.length);
  const split = host.length > WHOLE_UP_TO ? GRAPHEMES.segment(host).containing(host.length - TAIL)?.index : undefined;
  return (
    <span class="name" title={text}>
      <span>{host.slice(0, split)}</span>
      {split !== undefined && <span>{host.slice(split)}</span>}
      {domain && <span class="domain">{domain}</span>}
    </span>
  );
}
