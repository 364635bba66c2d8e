// The state of the cluster, which the live stream keeps up to date.

import type { Changes, ClusterEvent, Job, Overview, Recorded, Update, Worker } from "./api";
import { ApiError, get } from "./api";
import { unfinished } from "./counts";
import { addBars, followWorkers, resetLanes } from "./lanes";
import { knownFrom } from "./recorded";

const SAMPLES_MAX = 1_200;
/** The number of failures of tasks, and also that of other events. The node keeps more, so it can explain each failure. */
const EVENTS_MAX = 250;
/** The silence after which the data is stale. The node sends an update twice a second, or every few seconds without a leader. */
const SILENT_SECONDS_MAX = 8;
/** The time in which the first message must arrive once the node has answered. It may have megabytes. */
const SNAPSHOT_SECONDS_MAX = 60;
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
  /** The error of each polled path whose last request has failed. */
  failedPolls: Map<string, string>;
  /** Why the last token, from a link or the form, was not accepted. */
  signInError?: string;
  /** The data of a report, in addition to the cluster state. */
  report?: Recorded;
  /** The number of messages so far. Canvases redraw when it changes. */
  version: number;
}

export const model: Model = { connection: "connecting", knownFrom: 0, failedPolls: new Map(), version: 0 };

/** False if the workers and jobs are not up to date, because the node or its scheduler does not answer. */
export function isCurrent(): boolean {
  return model.connection === "report" || (model.connection === "live" && !model.data?.cluster.is_stale);
}

const listeners = new Set<() => void>();
let isScheduled = false;

/** Calls `listener` before the next frame whenever the model has changed. */
export function subscribe(listener: () => void): () => void {
  listeners.add(listener);
  return () => listeners.delete(listener);
}

/** Has the page drawn again. */
export function changed() {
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

function trimEvents(events: ClusterEvent[]): ClusterEvent[] {
  const failures = events.filter((event) => event.task).slice(-EVENTS_MAX);
  const others = events.filter((event) => !event.task).slice(-EVENTS_MAX);
  // Failures from the time without a viewer arrive late.
  return [...others, ...failures].sort((one, other) => one.at_ms - other.at_ms);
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
  if (update.events.length > 0) data.events = trimEvents([...data.events, ...update.events]);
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
  progress.clear();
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
    // A scheduler of release 0.5.0 reports the tasks that it has released as unknown.
    points.push({ at: data.at_ms, done: job.counts.succeeded + job.counts.unknown });
    while (points.length > 2 && points[0]!.at < data.at_ms - SPEED_MS) points.shift();
    progress.set(id, points);
  }
}

/** The expected time until a job is done, in microseconds. Undefined if it does not advance. */
export function remaining(id: string, job: Job): number | undefined {
  const points = progress.get(id) ?? [];
  const [first, last] = [points[0], points.at(-1)];
  if (!isCurrent() || !first || !last || last.at - first.at < 3_000 || last.done <= first.done) return undefined;
  return (unfinished(job.counts) * (last.at - first.at) * 1_000) / (last.done - first.done);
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

/** Notes the error of a polled path, or without one that the path is no longer in error. */
export function reportPoll(path: string, problem?: string) {
  if (model.failedPolls.get(path) === problem) return;
  if (problem === undefined) model.failedPolls.delete(path);
  else model.failedPolls.set(path, problem);
  changed();
}

function setConnection(connection: Connection) {
  if (model.connection === connection) return;
  model.connection = connection;
  changed();
}

export function connect() {
  const stream = new EventSource("api/v1/stream");
  let hasSnapshot = false;
  let silentSeconds = 0;
  // A frozen node and a cut network close no connection. Ticks are counted instead of reading the clock, so that the
  // time in which this page itself was busy or suspended does not count.
  const watchdog = setInterval(() => {
    if (++silentSeconds < SILENT_SECONDS_MAX) return;
    setConnection("lost");
    const isDownloading = stream.readyState === EventSource.OPEN && !hasSnapshot;
    if (isDownloading && silentSeconds < SNAPSHOT_SECONDS_MAX) return;
    close();
    connect();
  }, 1_000);
  const close = () => {
    clearInterval(watchdog);
    stream.close();
  };
  stream.addEventListener("overview", (event) => {
    hasSnapshot = true;
    silentSeconds = 0;
    model.signInError = model.problem = undefined;
    begin(JSON.parse(event.data) as Overview, "live");
  });
  stream.addEventListener("update", (event) => {
    if (!model.data) return;
    silentSeconds = 0;
    model.connection = "live";
    apply(model.data, JSON.parse(event.data) as Update);
    measure(model.data);
    changed();
  });
  stream.addEventListener("error", () => {
    hasSnapshot = false;
    if (model.data || stream.readyState !== EventSource.CLOSED) setConnection("lost");
    // The browser reconnects automatically, unless the node rejected the request.
    if (stream.readyState !== EventSource.CLOSED) return;
    close();
    get("api/v1/actors").then(
      () => setTimeout(connect, 1_000),
      (error) => {
        if (error instanceof ApiError && error.status === 401) return setConnection("no-token");
        model.problem = error instanceof ApiError ? error.message : undefined;
        setConnection("lost");
        setTimeout(connect, 2_000);
      },
    );
  });
}
