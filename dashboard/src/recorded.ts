// Tells of which times no tasks are known. While nobody looks, a cluster keeps only the last few thousand.

import type { Overview } from "./api";
import { firstBarAfter } from "./lanes";

/** The time between two looks at the cluster. */
const LOOK_MS = 500;

/** A begin and an end, in milliseconds since 1970. */
export type Span = [number, number];

/** The time from which on the tasks are known, for an overview that has its bars. */
export function knownFrom({ at_ms, history, bars }: Overview): number {
  const looked = (history[0]?.at_ms ?? at_ms) - LOOK_MS;
  const first = bars.rows[0];
  if (!first) return looked;
  const ended = bars.from_ms + (first[2] + first[3]) / 1_000;
  // If tasks ended before the first bar, theirs were forgotten.
  const isCut = history.some((sample) => sample.rate > 0 && sample.at_ms < ended - LOOK_MS);
  return isCut ? ended : Math.min(ended, looked);
}

/** The times whose tasks are not known, in their order: the one before `begin`, and those in which nobody looked or led. */
export function unrecorded(data: Overview, begin: number): Span[] {
  const { at_ms, history } = data;
  const spans: Span[] = [[-Infinity, begin]];
  const add = (from: number, to: number) => {
    const last = spans.at(-1)!;
    if (from <= last[1]) last[1] = Math.max(last[1], to);
    else if (from < to) spans.push([from, to]);
  };
  let before = -Infinity;
  for (const sample of history) {
    if (sample.is_after_gap) add(before, sample.at_ms);
    before = sample.at_ms;
  }
  // Each look of a recording has a sample, so the time after the last one is that before somebody looked again.
  add(before, at_ms);
  // The look after a gap brings the last tasks of it. It ends with the first of these.
  return spans.map(([from, to]) => [from, Math.min(to, firstBarAfter(data, from + LOOK_MS))]);
}
