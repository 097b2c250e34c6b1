import type { Signal } from "@preact/signals";
import { useRef } from "preact/hooks";

interface SplitterProps {
  label: string;
  /** The size of the pane in pixels, as stored in the browser. */
  size: Signal<string>;
  /** The edge of the pane on which the splitter lies. */
  edge: "right" | "top";
  min: number;
  max: number;
}

const KEY_STEP = 16;

/** A handle that resizes its pane by dragging or with the arrow keys. */
export function Splitter({ label, size, edge, min, max }: SplitterProps) {
  const offset = useRef(0);
  const isVertical = edge === "right";
  const position = (event: PointerEvent) => (isVertical ? event.clientX : -event.clientY);
  const current = Math.min(Number(size.value), max);

  function resize(pixels: number) {
    size.value = String(Math.round(Math.max(min, Math.min(pixels, max))));
  }

  function onKeyDown(event: KeyboardEvent) {
    const direction = (isVertical ? { ArrowRight: 1, ArrowLeft: -1 } : { ArrowUp: 1, ArrowDown: -1 })[
      event.key as "ArrowUp"
    ];
    if (!direction) return;
    event.preventDefault();
    resize(current + direction * KEY_STEP);
  }

  return (
    <hr
      class={`splitter ${edge}`}
      tabIndex={0}
      aria-label={label}
      aria-orientation={isVertical ? "vertical" : "horizontal"}
      aria-valuenow={current}
      aria-valuemin={min}
      aria-valuemax={max}
      onKeyDown={onKeyDown}
      onPointerDown={(event) => {
        event.preventDefault();
        event.currentTarget.setPointerCapture(event.pointerId);
        offset.current = current - position(event);
      }}
      onPointerMove={(event) =>
        event.currentTarget.hasPointerCapture(event.pointerId) && resize(offset.current + position(event))
      }
    />
  );
}
