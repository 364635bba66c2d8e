// Finds gaps in the task history. While no dashboard is open, a cluster keeps only the last few thousand tasks.

import type { Overview } from "./api";
import { firstBarAfter } from "./lanes";

/** The interval at which the node polls the cluster. */
const LOOK_MS = 500;

/** A start and an end, in milliseconds since 1970. */
export type Span = [number, number];

/** The start of the recorded task history, for an overview that includes its bars. */
export function knownFrom({ at_ms, history, bars }: Overview): number {
  const looked = (history[0]?.at_ms ?? at_ms) - LOOK_MS;
  const first = bars.rows[0];
  if (!first) return looked;
  const ended = bars.from_ms + (first[2] + first[3]) / 1_000;
  // If tasks finished before the first bar, their bars were dropped.
  const isCut = history.some((sample) => sample.rate > 0 && sample.at_ms < ended - LOOK_MS);
  return isCut ? ended : Math.min(ended, looked);
}

/** The unrecorded intervals, in order: the one before `begin`, and those without a viewer or without a leader. */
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
  // Every poll of a recording adds a sample, so the time after the last sample had no viewer.
  add(before, at_ms);
  // The first poll after a gap returns the gap's last tasks. The gap ends at the first of them.
  return spans.map(([from, to]) => [from, Math.min(to, firstBarAfter(data, from + LOOK_MS))]);
}
