const WHOLE_UP_TO = 18;
const TAIL = 10;
const GRAPHEMES = new Intl.Segmenter();

/** A name that is shortened in the middle if it does not fit, because similar names tend to differ at their end. */
export function Name({ text }: { text: string }) {
  const split = text.length > WHOLE_UP_TO ? GRAPHEMES.segment(text).containing(text.length - TAIL)?.index : undefined;
  return (
    <span class="name" title={text}>
      <span>{text.slice(0, split)}</span>
      {split !== undefined && <span>{text.slice(split)}</span>}
    </span>
  );
}
