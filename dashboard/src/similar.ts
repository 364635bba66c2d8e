// Groups events that differ only in details. Error codes are no details.

import type { ClusterEvent } from "./api";

export interface SimilarEvents {
  key: string;
  last: ClusterEvent;
  /** The others, the latest first. */
  earlier: ClusterEvent[];
}

const ERROR_CODES = [
  // HTTP 403, [Errno 28], os error 2, exit code 137, status=503, signal: 9
  /\b(?:http(?:\/[\d.]+)?|errno|(?:win)?error|\w*code|\w*status|sqlstate|signal|exit)[ :=("']{1,3}-?\d\w*/gi,
  // The status of an HTTP error, which libraries print in many forms.
  /(?<![\w.,:/-])[45]\d\d(?!\w|[.,]\d)/g,
  // ORA-00942, E1101
  /\b[A-Z]+-?\d+\b/g,
];
/** A task's id with the name of its worker, a node's id, or a number. */
const DETAILS = /\(\d+\.\d+\) on \S+|\b[0-9a-f]{12}\b|\d+/g;

const keys = new WeakMap<ClusterEvent, string>();

function keyOf(event: ClusterEvent): string {
  let key = keys.get(event);
  if (key === undefined) {
    const codes = ERROR_CODES.flatMap((pattern) => event.text.match(pattern) ?? []);
    key = JSON.stringify([event.node, event.level, event.text.replace(DETAILS, "#"), codes]);
    keys.set(event, key);
  }
  return key;
}

/** Groups events that are ordered by time. The group with the latest event comes first. */
export function similar(events: ClusterEvent[]): SimilarEvents[] {
  const groups = new Map<string, SimilarEvents>();
  for (const event of events.toReversed()) {
    const key = keyOf(event);
    const group = groups.get(key);
    if (group) group.earlier.push(event);
    else groups.set(key, { key, last: event, earlier: [] });
  }
  return [...groups.values()];
}
