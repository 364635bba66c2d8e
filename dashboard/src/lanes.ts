// Storage for the bars of the task stream. There are many, so each worker keeps them in a typed array, not in objects.

import type { Bar, Move, Overview, Vitals } from "./api";

/** The maximum number of bars over all workers. */
const BARS_MAX = 200_000;
/** The minimum capacity of each worker, in bars. */
const BARS_EACH_MIN = 200;
/** The maximum number of fetch and spill intervals per worker. */
const MOVES_MAX = 120;
/** How long the bars of a departed worker are kept. Workers disappear briefly during leader failover. */
const GONE_MS = 60_000;
/** The window over which fetch and spill rates are measured. The rates are reported at its end. */
const RATE_MS = 1_000;
/** The number of fields of a bar, which are stored in the order of `Bar`. */
export const FIELDS = 8;

/** The bars of a worker, sorted by end time. Start times are in microseconds after `bars.from_ms`. */
export class Lanes {
  /** The fields of all bars, concatenated. Entries from `end` on are unused. */
  numbers = new Float64Array(16 * FIELDS);
  end = 0;
  /** The end of the newest bar that was dropped, or the time at which the worker came, in microseconds after `bars.from_ms`. */
  droppedUntil = -Infinity;
  /** The number of threads that had bars so far. */
  threads = 1;
  /** The fetch and spill intervals, oldest first. */
  moves: Move[] = [];
  /** When the worker was last seen, in milliseconds since 1970. */
  seenAt = 0;

  /** Adds a bar, with its start shifted by `later`. Beyond `max` bars, the oldest are dropped. */
  add(bar: Bar, later: number, max: number) {
    if (this.end === this.numbers.length) this.makeRoom(max);
    this.numbers.set(bar, this.end);
    this.numbers[this.end + 2]! += later;
    this.end += FIELDS;
    this.threads = Math.max(this.threads, bar[1] + 1);
  }

  /** Records the interval between two polls, if the worker fetched or spilled in it. */
  addMove(from: number, to: number, { fetch_rate, spill_rate }: Vitals) {
    if (fetch_rate + spill_rate === 0) return;
    const last = this.moves.at(-1);
    if (last?.to === from && last.fetch_rate === fetch_rate && last.spill_rate === spill_rate) last.to = to;
    else this.moves.push({ from, to, fetch_rate, spill_rate });
    if (this.moves.length > MOVES_MAX) this.moves.shift();
  }

  /** The bars of a thread. */
  of(thread: number): Bar[] {
    const bars: Bar[] = [];
    for (let at = 0; at < this.end; at += FIELDS) {
      if (this.numbers[at + 1] === thread) bars.push([...this.numbers.subarray(at, at + FIELDS)] as Bar);
    }
    return bars;
  }

  /** The end of the bar whose numbers begin at this index. */
  endOf(at: number): number {
    return this.numbers[at + 2]! + this.numbers[at + 3]!;
  }

  private makeRoom(max: number) {
    const kept = Math.min(this.end / FIELDS, max);
    const room = Math.ceil(Math.min(2 * kept, 1.25 * max)) * FIELDS;
    const first = this.end - kept * FIELDS;
    if (first > 0) this.droppedUntil = this.endOf(first - FIELDS);
    const rest = this.numbers.subarray(first, this.end);
    if (room !== this.numbers.length) this.numbers = new Float64Array(room);
    this.numbers.set(rest);
    this.end = rest.length;
  }
}

/** The bars of each current or recently departed worker. */
export const lanes = new Map<number, Lanes>();

/** The start of the first bar and the end of the last, in milliseconds since 1970. Undefined if there are no bars. */
export function extent({ bars }: Overview): [number, number] | undefined {
  const used = [...lanes.values()].filter(({ end }) => end > 0);
  if (used.length === 0) return undefined;
  const first = Math.min(...used.map(({ numbers }) => numbers[2]!));
  const last = Math.max(...used.map((one) => one.endOf(one.end - FIELDS)));
  return [bars.from_ms + first / 1_000, bars.from_ms + last / 1_000];
}

/** The start of the first bar that ends after a time, both in milliseconds since 1970. Infinite if there is none. */
export function firstBarAfter({ bars }: Overview, ms: number): number {
  const after = (ms - bars.from_ms) * 1_000;
  let first = Infinity;
  for (const one of lanes.values()) {
    let at = 0;
    while (at < one.end && one.endOf(at) <= after) at += FIELDS;
    if (at < one.end) first = Math.min(first, one.numbers[at + 2]!);
  }
  return bars.from_ms + first / 1_000;
}

/** Creates empty lanes for each worker of a new cluster snapshot. A report also supplies `moves`. */
export function resetLanes(data: Overview, moves: Record<string, Move[]> = {}) {
  lanes.clear();
  for (const id in data.workers) lanes.set(Number(id), Object.assign(new Lanes(), { seenAt: data.at_ms, moves: moves[id] ?? [] }));
}

/** Tracks the workers that joined or left since the poll at `before_ms`, and their fetching and spilling. */
export function followWorkers(data: Overview, before_ms: number) {
  for (const id in data.workers) {
    let known = lanes.get(Number(id));
    if (!known) {
      known = Object.assign(new Lanes(), { droppedUntil: (before_ms - data.bars.from_ms) * 1_000 });
      lanes.set(Number(id), known);
    }
    known.seenAt = data.at_ms;
    const { vitals } = data.workers[id]!;
    // While no leader answers, the workers' metrics are stale.
    if (vitals && !data.history.at(-1)?.is_after_gap) known.addMove(before_ms - RATE_MS, data.at_ms - RATE_MS, vitals);
  }
  for (const [id, { seenAt }] of lanes) if (seenAt < data.at_ms - GONE_MS) lanes.delete(id);
}

/** Adds the bars of known workers, which count from `from_ms`. */
export function addBars(data: Overview, rows: Bar[], from_ms: number, barsMax = BARS_MAX) {
  const max = Math.max(BARS_EACH_MIN, Math.floor(barsMax / Math.max(1, Object.keys(data.workers).length)));
  const later = (from_ms - data.bars.from_ms) * 1_000;
  for (const bar of rows) lanes.get(bar[0])?.add(bar, later, max);
}
