// The task counts of a mock's jobs and functions.

const STATES = { waiting: 0, queued: 0, no_worker: 0, processing: 0, memory: 0, erred: 0, released: 0 };
const OUTCOMES = { succeeded: 0, failed: 0, cancelled: 0, never_ran: 0, unknown: 0 };

/** Counts by state and by outcome, which are 0 unless they are given. */
export function taskCounts(some) {
  return { ...STATES, ...OUTCOMES, ...some };
}

/** Only the states of such counts, as the nodes of a graph have them. */
export function statesOf(counts) {
  return Object.fromEntries(Object.keys(STATES).map((state) => [state, counts[state] ?? 0]));
}
