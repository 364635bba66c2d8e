// The state of the cluster, which the live stream keeps up to date.

import type { Changes, Counts, Job, Overview, Recorded, Update, Worker } from "./api";
import { ApiError, get } from "./api";
import { addBars, followWorkers, resetLanes } from "./lanes";
import { knownFrom } from "./recorded";

const SAMPLES_MAX = 1_200;
const EVENTS_MAX = 300;
/** The time over which the speed of a job is measured. */
const SPEED_MS = 30_000;

export type Connection = "connecting" | "live" | "lost" | "no-token" | "report";

export interface Model {
  connection: Connection;
  data?: Overview;
  /** The start of the recorded task history, in milliseconds since 1970. */
  knownFrom: number;
  /** The reason that the node gave when it refused to answer. */
  problem?: string;
  /** Why the last token, from a link or the form, was not accepted. */
  signInError?: string;
  /** The data of a report, in addition to the cluster state. */
  report?: Recorded;
  /** The number of messages so far. Canvases redraw when it changes. */
  version: number;
}

export const model: Model = { connection: "connecting", knownFrom: 0, version: 0 };

const listeners = new Set<() => void>();
let isScheduled = false;

/** Calls `listener` before the next frame whenever the model has changed. */
export function subscribe(listener: () => void): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

function changed() {
  model.version++;
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    for (const listener of listeners) listener();
  });
}

function merge<T>(map: Record<string, T>, changes: Changes<T>) {
  Object.assign(map, changes.set);
  for (const key of changes.gone) delete map[key];
}

function trim(list: unknown[], max: number) {
  if (list.length > max * 1.1) list.splice(0, list.length - max);
}

export function apply(data: Overview, update: Update) {
  const before_ms = data.at_ms;
  data.at_ms = update.at_ms;
  if (update.cluster) data.cluster = update.cluster;
  if (update.transfers) data.transfers = update.transfers;
  merge(data.workers, update.workers);
  merge(data.jobs, update.jobs);
  merge(data.functions, update.functions);
  data.history.push(update.sample);
  trim(data.history, SAMPLES_MAX);
  data.events.push(...update.events);
  trim(data.events, EVENTS_MAX);
  followWorkers(data, before_ms);
  addBars(data, update.bars.rows, update.bars.from_ms);
  data.bars.forgotten += update.bars.forgotten;
}

const names = new Intl.Collator("en", { numeric: true });
let sorted: string[] = [];

/** The workers' ids, sorted by name. The same array is returned until the set of workers changes. */
export function workerIds(workers: Record<string, Worker>): string[] {
  const ids = Object.keys(workers);
  if (ids.length !== sorted.length || !sorted.every((id) => workers[id])) {
    sorted = ids.sort((one, other) => names.compare(workers[one]!.name, workers[other]!.name));
  }
  return sorted;
}

/** Replaces the cluster state with a new snapshot. */
function begin(data: Overview, connection: Connection) {
  resetLanes(data, model.report?.moves);
  sorted = [];
  // A report has all its bars at once.
  addBars(data, data.bars.rows, data.bars.from_ms, connection === "report" ? Infinity : undefined);
  model.knownFrom = knownFrom(data);
  data.bars.rows = [];
  model.data = data;
  model.connection = connection;
  changed();
}

/** The numbers of finished tasks of each job, for its speed. */
const progress = new Map<string, { at: number; done: number }[]>();

function measure(data: Overview) {
  for (const id of progress.keys()) if (!data.jobs[id]) progress.delete(id);
  for (const [id, job] of Object.entries(data.jobs)) {
    const points = progress.get(id) ?? [];
    points.push({ at: data.at_ms, done: done(job.counts, job) });
    while (points.length > 2 && points[0]!.at < data.at_ms - SPEED_MS) points.shift();
    progress.set(id, points);
  }
}

/** The expected time until a job is done, in microseconds. Undefined if it does not advance. */
export function remaining(id: string, job: Job): number | undefined {
  const points = progress.get(id) ?? [];
  const [first, last] = [points[0], points.at(-1)];
  if (!model.data?.cluster.leader || !first || !last || last.at - first.at < 3_000 || last.done <= first.done) return undefined;
  return (unfinished(job.counts) * (last.at - first.at) * 1_000) / (last.done - first.done);
}

export function unfinished(counts: Counts): number {
  return counts.waiting + counts.queued + counts.no_worker + counts.processing;
}

/** The finished tasks. Those that the scheduler has forgotten are only in the counts of functions. */
export function done(counts: Counts, job?: Job): number {
  const released = Object.values(job?.functions ?? {}).reduce((sum, one) => sum + one.released, 0);
  return counts.memory + Math.max(counts.released, released);
}

/** Shows the data inside a report, or follows the live stream. */
export function start() {
  const inside = document.getElementById("data");
  if (inside) {
    model.report = JSON.parse(inside.textContent ?? "") as Recorded;
    return begin(model.report.overview, "report");
  }
  connect();
}

export function reportSignInError(error: Error) {
  model.signInError = error.message;
  changed();
}

export function connect() {
  const stream = new EventSource("api/v1/stream");
  const set = (connection: Connection) => {
    if (model.connection !== connection) {
      model.connection = connection;
      changed();
    }
  };
  stream.addEventListener("overview", (event) => {
    model.signInError = undefined;
    begin(JSON.parse(event.data) as Overview, "live");
  });
  stream.addEventListener("update", (event) => {
    if (!model.data) return;
    model.connection = "live";
    apply(model.data, JSON.parse(event.data) as Update);
    measure(model.data);
    changed();
  });
  stream.addEventListener("error", () => {
    // The browser reconnects automatically, unless the node rejected the request.
    if (stream.readyState !== EventSource.CLOSED) return set("lost");
    stream.close();
    get("api/v1/actors").then(
      () => setTimeout(connect, 1_000),
      (error) => {
        if (error instanceof ApiError && error.status === 401) return set("no-token");
        model.problem = error instanceof ApiError ? error.message : undefined;
        set("lost");
        setTimeout(connect, 2_000);
      },
    );
  });
}
