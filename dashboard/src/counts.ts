// Sums and descriptions of task counts. Only a task that has succeeded is done.

import type { Counts, TaskCounts } from "./api";
import { count } from "./format";

/** The parts of a progress bar in their order, each with its label. */
export const PARTS = [
  { key: "succeeded", label: "done" },
  { key: "processing", label: "running" },
  { key: "queued", label: "ready" },
  { key: "waiting", label: "waiting for inputs" },
  { key: "no_worker", label: "no worker may run them" },
  { key: "failed", label: "failed" },
  { key: "cancelled", label: "cancelled" },
  { key: "never_ran", label: "never ran" },
  { key: "unknown", label: "of unknown outcome" },
] as const;

const UNSUCCESSFUL: string[] = ["failed", "cancelled", "never_ran", "unknown"];

export function unfinished(counts: Counts): number {
  return counts.waiting + counts.queued + counts.no_worker + counts.processing;
}

export function total(counts: TaskCounts): number {
  return PARTS.reduce((sum, { key }) => sum + counts[key], 0);
}

/** The tasks that have ended without success, to follow the number that is done: `, 1 failed, 40 never ran`. */
export function unsuccessful(counts: TaskCounts): string {
  const parts = PARTS.filter(({ key }) => UNSUCCESSFUL.includes(key) && counts[key] > 0);
  return parts.map(({ key, label }) => `, ${count(counts[key])} ${label}`).join("");
}

/** Such as `3 of 44, 1 failed, 40 never ran`. */
export function describeCounts(counts: TaskCounts): string {
  return `${count(counts.succeeded)} of ${count(total(counts))}${unsuccessful(counts)}`;
}
