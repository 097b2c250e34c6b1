import type { ComponentChildren } from "preact";
import { useEffect, useRef } from "preact/hooks";

/** A growing log. It shows its end until the user scrolls up. */
export function LogText({ text }: { text: string }) {
  const box = useRef<HTMLPreElement>(null);
  const following = useRef(true);
  useEffect(() => {
    if (following.current) box.current?.scrollTo(0, box.current.scrollHeight);
  }, [text]);

  function onScroll({ currentTarget: element }: { currentTarget: HTMLElement }) {
    following.current = element.scrollHeight - element.scrollTop - element.clientHeight < 20;
  }

  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll
    <pre ref={box} class="log" role="log" tabIndex={0} onScroll={onScroll}>
      {text}
    </pre>
  );
}

/** Fixed-width text, shown from its start. */
export function Preformatted({ children }: { children: ComponentChildren }) {
  return (
    // biome-ignore lint/a11y/noNoninteractiveTabindex: keyboard users must be able to scroll
    <pre class="log" tabIndex={0}>
      {children}
    </pre>
  );
}
