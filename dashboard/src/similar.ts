import type { ClusterEvent } from "./api";

export interface SimilarEvents {
  last: ClusterEvent;
  count: number;
  first_ms: number;
}

/** The texts of events without numbers and ids. */
const keys = new WeakMap<ClusterEvent, string>();

function keyOf(event: ClusterEvent): string {
  const key = keys.get(event) ?? (event.node ?? "") + event.level + event.text.replace(/\b[0-9a-f]{12}\b|\d+/g, "#");
  keys.set(event, key);
  return key;
}

/** Groups events that differ only in numbers and ids, the latest first. */
export function similar(events: ClusterEvent[]): SimilarEvents[] {
  const groups = new Map<string, SimilarEvents>();
  for (const event of events.toReversed()) {
    const key = keyOf(event);
    const group = groups.get(key);
    if (!group) {
      groups.set(key, { last: event, count: 1, first_ms: event.at_ms });
      continue;
    }
    group.count++;
    group.first_ms = event.at_ms;
  }
  return [...groups.values()].sort((one, other) => other.last.at_ms - one.last.at_ms);
}
