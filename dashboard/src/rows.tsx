// Virtualized lists: only the visible rows are rendered, and a search field filters them.

import type { ComponentChildren, TargetedEvent } from "preact";
import { useEffect, useState } from "preact/hooks";

import { count, things } from "./format";

/** Lists up to this length are rendered in full. */
export const SHORT = 50;
/** The height of a long list, as a fraction of the window's. */
const PART = 0.68;
/** The number of rows that are drawn beyond each end, so that scrolling shows no gap. */
const SPARE = 5;

interface Shown<T> {
  rows: T[];
  /** The height of the rows that are not drawn, in pixels. */
  above: number;
  below: number;
}

interface Props<T> {
  all: T[];
  /** The noun for one row. */
  thing: string;
  name: (row: T) => string;
  /** The height of a row in a long list, in pixels: in a wide window, and in a narrow one. */
  heights: [number, number];
  draw: (shown: Shown<T>) => ComponentChildren;
}

/** A search field, which passes its text to `tell` in lower case. Unmounting it clears the filter. */
export function Find({ thing, tell }: { thing: string; tell: (wanted: string) => void }) {
  useEffect(() => () => tell(""), []);
  const text = `Find a ${thing}`;
  return <input type="search" aria-label={text} placeholder={text} onInput={(event) => tell(event.currentTarget.value.trim().toLowerCase())} />;
}

export function Rows<T>({ all, thing, name, heights, draw }: Props<T>) {
  const [from, setFrom] = useState(0);
  const [wanted, setWanted] = useState("");
  if (all.length <= SHORT) return <div class="scroll">{draw({ rows: all, above: 0, below: 0 })}</div>;
  const found = all.filter((row) => name(row).toLowerCase().includes(wanted));
  const height = heights[matchMedia("(max-width: 40rem)").matches ? 1 : 0];
  const drawn = Math.ceil((PART * window.innerHeight) / height) + 2 * SPARE;
  const first = Math.max(0, Math.min(from, found.length - drawn));
  const rows = found.slice(first, first + drawn);
  const scroll = (event: TargetedEvent<HTMLElement>) => {
    const top = Math.floor(event.currentTarget.scrollTop / height);
    setFrom(top - (top % SPARE) - SPARE);
  };
  return (
    <>
      <Find thing={thing} tell={setWanted} />{" "}
      <span class="quiet" role="status">
        {wanted && `${count(found.length)} of `}
        {things(all.length, thing)}
      </span>
      {/* biome-ignore lint/a11y/noNoninteractiveTabindex: keys scroll the box only if it has the focus */}
      <section class="scroll long" tabIndex={0} aria-label={things(found.length, thing)} style={{ maxHeight: `${100 * PART}vh`, "--row": `${height}px` }} onScroll={scroll}>
        {draw({ rows, above: first * height, below: (found.length - first - rows.length) * height })}
      </section>
      {found.length === 0 && <p class="quiet">No {thing} has this in its name.</p>}
    </>
  );
}
