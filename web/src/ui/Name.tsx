const WHOLE_UP_TO = 18;
const TAIL = 10;
const GRAPHEMES = new Intl.Segmenter();
const DOMAIN = /(\.[a-z][\w-]*)*\.[a-z]{2,}$/i;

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
