// The API's response types, as /api/openapi.json describes them.

export interface Overview {
  at_ms: number;
  cluster: Cluster;
  workers: Record<string, Worker>;
  jobs: Record<string, Job>;
  functions: Record<string, TaskFunction>;
  history: Sample[];
  events: ClusterEvent[];
  bars: Bars;
  transfers: Transfer[];
}

/** The data inside a performance report. */
export interface Recorded {
  overview: Overview;
  /** The sums of each worker's tasks. */
  by_worker: Record<string, TaskFunction>;
  moves: Record<string, Move[]>;
  exchanges: Exchange[];
  is_partial: boolean;
}

/** One `compute`, `persist`, `sql` or `map` of a Python client. The counts are null if its tasks were not counted. */
export interface ClientComputation {
  at_ms: number;
  client: string;
  is_stale: boolean;
  number: number;
  /** That of its client, if its tasks were counted. */
  job: number | null;
  name: string;
  kind: string;
  started_ms: number;
  seconds: number;
  outcome: string;
  tasks: number | null;
  finished_tasks: number | null;
  failed_tasks: number | null;
  is_exact: boolean;
  seconds_left: number | null;
  functions: FunctionTime[];
  error: ErrorSummary | null;
}

export interface FunctionTime {
  name: string;
  tasks: number;
  finished_tasks: number;
  seconds: number;
}

export interface ErrorSummary {
  type: string;
  message: string;
  /** Starling's note on the function, its block or partition, and its file. */
  note: string | null;
  traceback: { file: string; line: number | null; function: string }[];
  /** The exception that has led to this one. */
  cause: ErrorSummary | null;
}

/** A computation of a data frame. `reason` names the first step that ran as Python tasks. */
export interface Computation {
  at_ms: number;
  name: string;
  steps: number;
  engine_steps: number;
  reason: string | null;
}

/** The calls of a function on a job's blocks that had the same outcome. */
export interface CallCount {
  function: string;
  outcome: "native" | "declined" | "failed";
  reason: string;
  count: number;
}

export interface StoreTraffic {
  at_ms: number;
  slots: number;
  waiting_slots: number;
  requests_in_flight: number;
  read_bytes_per_second: number;
  written_bytes_per_second: number;
  throttled_per_second: number;
}

/** A run of a Python program with a journal. */
export interface ResumedRun {
  at_ms: number;
  run: string;
  journal: string;
  tasks: number;
  resumed_tasks: number;
  notes: string[];
}

/** The totals of a shuffle or the like, in bytes. `task` is its first source. */
export interface Exchange {
  task: string;
  name: string;
  sources: number;
  partitions: number;
  partitions_loaded: number;
  nbytes: number;
  sent: number;
  spilled: number;
  largest: number;
  median: number;
}

/** An interval in which a worker fetched or spilled outputs, in Unix milliseconds, with rates in bytes per second. */
export interface Move {
  from: number;
  to: number;
  fetch_rate: number;
  spill_rate: number;
}

export interface Update {
  at_ms: number;
  cluster?: Cluster;
  workers: Changes<Worker>;
  jobs: Changes<Job>;
  functions: Changes<TaskFunction>;
  sample: Sample;
  events: ClusterEvent[];
  bars: Bars;
  transfers?: Transfer[];
}

export interface Changes<T> {
  set: Record<string, T>;
  gone: number[];
}

export interface Cluster {
  served_by: string;
  version: string;
  term: number;
  leader: string | null;
  nodes: Node[];
  problems: string[];
  /** True if the workers and jobs are those of an earlier poll, because no scheduler has answered. */
  is_stale: boolean;
  losses: string[];
}

export interface Node {
  node: string;
  name: string;
  role: "scheduler" | "auto" | "worker" | "service";
  leads: boolean;
  votes: boolean;
  is_up: boolean;
  addrs: string[];
}

export interface Worker {
  name: string;
  node: string;
  host: string;
  threads: number;
  processing: number;
  queued: number;
  backlog_us: number;
  busy: number;
  is_paused: boolean;
  threads_abandoned: number;
  memory_limit: number;
  memory: number;
  on_disk: number;
  outputs: number;
  /** Missing if the worker does not answer. */
  vitals?: Vitals;
}

export interface Vitals {
  process: number;
  cpu_percent: number;
  spill_at: number;
  pause_at: number;
  disk_free: number | null;
  received: number;
  sent: number;
  spilled: number;
  finished: number;
  failed: number;
  run_us: number;
  fetch_rate: number;
  spill_rate: number;
}

export interface Transfer {
  from: string;
  to: string;
  nbytes: number;
  rate: number;
}

export interface Counts {
  waiting: number;
  queued: number;
  no_worker: number;
  processing: number;
  memory: number;
  erred: number;
  released: number;
}

/** The tasks that have ended, including those that the scheduler has forgotten. */
export interface Outcomes {
  succeeded: number;
  failed: number;
  cancelled: number;
  never_ran: number;
  unknown: number;
}

export type TaskCounts = Counts & Outcomes;

export interface Job {
  name: string;
  has_client: boolean;
  weight: number;
  threads: number;
  run_us: number;
  is_detached: boolean;
  data_sets: string[];
  counts: TaskCounts;
  functions: Record<string, TaskCounts>;
}

export interface TaskFunction {
  name: string;
  finished: number;
  failed: number;
  run_us: number;
  run_us_max: number;
  slowest: string;
  nbytes: number;
}

export interface Sample {
  at_ms: number;
  rate: number;
  busy: number;
  threads: number;
  unfinished: number;
  memory: number;
  on_disk: number;
  process: number;
  /** True if tasks since the sample before may be missing. */
  is_after_gap: boolean;
}

export interface ClusterEvent {
  at_ms: number;
  level: "info" | "warning" | "error";
  text: string;
  task?: string;
  traceback?: string;
  /** The name of the node, for a line of its log. */
  node?: string;
}

/** Worker, thread, start and duration in microseconds, function, tasks, their run time, failed attempts. */
export type Bar = [number, number, number, number, number, number, number, number];

export interface Bars {
  from_ms: number;
  rows: Bar[];
  forgotten: number;
}

export interface Explanation {
  task: string;
  name: string;
  text: string;
  traceback?: string;
}

export interface Tasks {
  tasks: { task: string; name: string }[];
  more: boolean;
}

export interface Outputs {
  name: string;
  outputs: number;
  nbytes: number;
}

export interface Largest {
  outputs: { task: string; name: string; nbytes: number; holders: string[] }[];
  are_too_many: boolean;
}

export interface Logs {
  lines: ClusterEvent[];
  silent: string[];
}

export interface RoundTrip {
  node: string;
  round_trip_us: number | null;
}

export interface Profile {
  samples: number;
  stacks: { function: string; frames: string[]; samples: number }[];
}

export interface Graph {
  nodes: { name: string; task: string | null; counts: Counts }[];
  edges: [number, number, number][];
}

/** An actor with a name, or the members of a group on one node. */
export interface Actor {
  name: string;
  type_name: string;
  is_group: boolean;
  node: string | null;
  state: string | null;
  restarts: number;
  problem: string | null;
  mailbox_depth: number | null;
  handled: number | null;
  mean_us: number | null;
  p99_us_max: number | null;
}

/** The entities of a cluster. */
export interface Entities {
  hosts: EntityHost[];
  undelivered_posts: number;
  dead_letters: number;
  table_bytes: number;
  log_bytes: number;
  lagging: string[];
  feeds: ChangeFeed[];
}

/** `pending` is the number of entities whose changes the feed's consumer has not acknowledged. */
export interface ChangeFeed {
  type_name: string;
  name: string;
  pending: number;
}

/** One type of entities on one node. An absent node has no load. */
export interface EntityHost {
  type_name: string;
  hosted_version: number;
  node: string;
  version: number;
  load: { shards: number; active: number; bytes: number; handled: number; failed: number; stuck: number } | null;
}

/** An error response. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    text: string,
  ) {
    super(text);
  }
}

/** The timeout of a request. A node that runs answers within 10 s, if only with an error. */
const TIMEOUT_MS = 12_000;
const NO_ANSWER = "the node does not answer";
const WRONG_TOKEN = "This token is wrong, has expired, or belongs to another cluster.";

export async function get<T>(path: string, timeout_ms = TIMEOUT_MS): Promise<T> {
  // The browser's own messages, such as "Failed to fetch", explain nothing.
  const fail = (cause: unknown): never => {
    throw new Error(NO_ANSWER, { cause });
  };
  const response = await fetch(path, { signal: AbortSignal.timeout(timeout_ms) }).catch(fail);
  if (response.ok) return (await response.json().catch(fail)) as T;
  const problem = (await response.json().catch(() => ({}))) as { error?: string };
  throw new ApiError(response.status, problem.error ?? `the node answered with status ${response.status}`);
}

/** Exchanges a token for a cookie. */
export async function signIn(token: string): Promise<void> {
  // A header cannot carry other characters, and no token has any.
  if (!/^[\x20-\x7e]*$/.test(token)) throw new Error(WRONG_TOKEN);
  const request = { method: "POST", headers: { authorization: `Bearer ${token}` }, signal: AbortSignal.timeout(TIMEOUT_MS) };
  const response = await fetch("api/session", request).catch(() => undefined);
  if (!response) throw new Error("The node does not answer.");
  if (!response.ok) throw new ApiError(response.status, WRONG_TOKEN);
}
