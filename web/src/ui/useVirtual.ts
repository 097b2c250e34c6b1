import { elementScroll, observeElementOffset, observeElementRect, Virtualizer } from "@tanstack/virtual-core";
import type { RefObject } from "preact";
import { useLayoutEffect, useState } from "preact/hooks";

/** Adapt TanStack Virtual to Preact for rows of a fixed height. `before` and `after` are CSS heights of spacers. */
export function useVirtual(scroller: RefObject<HTMLElement | null>, count: number, rowHeight: number) {
  const [, rerender] = useState({});
  const options = {
    count,
    overscan: 10,
    estimateSize: () => rowHeight,
    getScrollElement: () => scroller.current,
    onChange: () => rerender({}),
    scrollToFn: elementScroll,
    observeElementOffset,
    observeElementRect,
  };
  const [virtualizer] = useState(() => new Virtualizer<HTMLElement, Element>(options));
  virtualizer.setOptions(options);
  // These are the library's lifecycle hooks for framework adapters.
  useLayoutEffect(() => virtualizer._didMount(), []);
  useLayoutEffect(() => virtualizer._willUpdate());
  useLayoutEffect(() => virtualizer.measure(), [rowHeight]);
  const items = virtualizer.getVirtualItems();
  return {
    indexes: items.map((item) => item.index),
    before: `${items[0]?.start ?? 0}px`,
    after: `${virtualizer.getTotalSize() - (items.at(-1)?.end ?? 0)}px`,
    scrollTo: (index: number, align?: "center") => virtualizer.scrollToIndex(index, { align }),
  };
}
