// Simulates a cluster with many workers and short tasks, with messages as large as a real node's.
//
// The limits are those of `crates/observe/`: a row for each worker, bars of up to a quarter of a second, 100 transfers.
// Workers and jobs are replaced continually, so that a leak in the page shows in its memory use.

import { taskCounts } from "./counts.js";

const TICK_MS = 500;
/** The number of steps simulated before the first viewer connects. */
const STEPS_PAST = 20;
const MIB = 1 << 20;
const THREADS = 8;
const TASKS_EACH_SECOND = 100;
const BARS_EACH_SECOND = 4_000;
const GRAIN_MS_MIN = 5;
const TRANSFERS = 100;
const SUBJECTS = ["flights", "weather", "prices", "orders", "sensors", "maps", "users", "clicks"];
const STEPS = ["load", "clean", "join", "fit", "score"];
/** The time after which a worker is replaced. */
const LIFE_MS = 10_000;
/** A node's retention limits. */
const PAST = { history: 1_200, events: 300, bars: 20_000 };

const pick = (random, list) => list[Math.floor(random() * list.length)];

/** A cluster of `size` workers, each of which finishes 100 tasks a second. */
export function large(size, random) {
  const grain = Math.max(GRAIN_MS_MIN, (size * 1_000) / BARS_EACH_SECOND);
  const begin_ms = Date.now() - STEPS_PAST * TICK_MS;
  const state = {
    at_ms: begin_ms, workers: {}, jobs: {}, functions: {}, history: [], transfers: [],
    cluster: {
      served_by: "node-0001", version: "0.1.0", term: 305, leader: "node-0001", nodes: [], problems: [], is_stale: false,
      losses: ["survives the loss of any one of node-0001, node-0002, node-0003; not of two at a time"],
    },
    events: [], bars: { from_ms: begin_ms, rows: [], forgotten: 0 },
  };
  let workersEver = 0;
  let jobsEver = 0;

  function join() {
    const at = workersEver++;
    const name = `node-${String(at + 1).padStart(4, "0")}`;
    const node = (0x0aa98b402b1e + at * 7_919_000_003).toString(16).padStart(12, "0").slice(-12);
    const votes = at < 3;
    state.cluster.nodes.push({ node, name, role: votes ? "auto" : "worker", leads: at === 0, votes, is_up: true, addrs: [`/ip4/10.12.${(at >> 8) & 255}.${at & 255}/tcp/8786`] });
    state.workers[at] = { name, node, host: name, threads: THREADS, is_paused: false, threads_abandoned: 0, memory_limit: 16_384 * MIB, on_disk: 0 };
    return name;
  }

  /** Replaces a non-voting worker. */
  function replace() {
    const id = Number(Object.keys(state.workers)[3 + Math.floor(random() * (size - 3))]);
    const { name } = state.workers[id];
    delete state.workers[id];
    const { cluster } = state;
    state.cluster = { ...cluster, nodes: cluster.nodes.filter((node) => node.name !== name) };
    const texts = [["info", `node ${join()} is up`], ["warning", `node ${name} is down or has left`]];
    return { gone: [id], events: texts.map(([level, text]) => ({ at_ms: state.at_ms, level, text })) };
  }

  function submit() {
    const subject = SUBJECTS[jobsEver % SUBJECTS.length];
    const each = Math.round((0.2 + random()) * size * 3_000);
    const functions = Object.fromEntries(STEPS.map((step) => [`${subject}::${step}`, taskCounts({ waiting: each })]));
    state.jobs[1_576_326_952 + jobsEver++] = { name: `${subject} 2026`, has_client: true, weight: 1, threads: 0, run_us: 0, is_detached: false, data_sets: [], counts: taskCounts(), functions };
  }

  /** Finishes some of a job's tasks, and returns true if none is left. */
  function advance(job, ended) {
    const all = Object.values(job.functions);
    for (const counts of all) {
      const todo = counts.waiting + counts.processing;
      const done = Math.min(todo, Math.round(ended / all.length));
      const processing = Math.min(todo - done, size);
      Object.assign(counts, { waiting: todo - done - processing, processing, memory: Math.min(counts.memory + done, 5_000), released: counts.released + done, succeeded: counts.succeeded + done });
    }
    for (const key in job.counts) job.counts[key] = all.reduce((sum, counts) => sum + counts[key], 0);
    return job.counts.waiting + job.counts.processing === 0;
  }

  function work(worker, at) {
    const load = 0.85 + 0.15 * random();
    const memory = Math.round((0.35 + 0.2 * Math.sin(state.at_ms / 20_000 + at)) * worker.memory_limit);
    const process = memory + Math.round((400 + 900 * load) * MIB);
    const vitals = {
      process, cpu_percent: Math.round(load * THREADS * 96), spill_at: Math.round(worker.memory_limit * 0.7), pause_at: Math.round(worker.memory_limit * 0.8),
      disk_free: 210 * 1024 * MIB, received: state.at_ms * (1 + at), sent: state.at_ms * (2 + at),
      finished: 0, failed: 0, run_us: 0, spilled: 0, fetch_rate: Math.round(load * 40 * MIB), spill_rate: 0,
    };
    Object.assign(worker, { processing: 12 + Math.floor(random() * 8), queued: Math.floor(random() * 4), backlog_us: Math.round(80_000 * random()), busy: load, memory, outputs: 200 + Math.floor(random() * 90), vitals });
  }

  /** The bars of a worker's only row. Each message ends the last one. */
  function bars(id, rows) {
    for (let at = random() * 10; at < TICK_MS - 1; ) {
      const length = Math.min(grain * (0.9 + 0.1 * random()), TICK_MS - at);
      const number = Math.floor(random() * random() * SUBJECTS.length * STEPS.length);
      const tasks = Math.max(1, Math.round((length * TASKS_EACH_SECOND) / 1_000));
      const run = Math.round(length * 1_000 * THREADS * 0.9);
      const failed = random() < 0.001 ? 1 : 0;
      rows.push([id, 0, Math.round(at * 1_000), Math.round(length * 1_000), number, tasks, run, failed]);
      const name = `${SUBJECTS[Math.floor(number / STEPS.length)]}::${STEPS[number % STEPS.length]}`;
      state.functions[number] ??= { name, finished: 0, failed: 0, run_us: 0, run_us_max: 0, slowest: "", nbytes: 0 };
      const known = state.functions[number];
      known.finished += tasks - failed;
      known.failed += failed;
      known.run_us += run;
      known.nbytes += tasks * 300_000;
      if (run / tasks > known.run_us_max) Object.assign(known, { run_us_max: Math.round(run / tasks), slowest: `1576326952.${known.finished}` });
      at += length + random();
    }
  }

  function transfers() {
    const names = Object.values(state.workers).map(({ name }) => name);
    const one = () => ({ from: pick(random, names), to: pick(random, names), nbytes: Math.round(random() * 2 ** 36), rate: Math.round(random() * 200 * MIB) });
    const pairs = new Map(Array.from({ length: TRANSFERS }, one).map((transfer) => [`${transfer.from} ${transfer.to}`, transfer]));
    return [...pairs.values()].sort((one, other) => other.rate - one.rate);
  }

  /** Advances the clock by half a second, and returns the update. */
  function step() {
    const from_ms = state.at_ms;
    state.at_ms += TICK_MS;
    const isChange = Math.floor(state.at_ms / LIFE_MS) > Math.floor(from_ms / LIFE_MS);
    const { gone, events } = isChange ? replace() : { gone: [], events: [] };
    const rows = [];
    const workers = Object.entries(state.workers);
    for (const [id, worker] of workers) {
      work(worker, Number(id));
      bars(Number(id), rows);
    }
    for (const [id, , , , number, , , failed] of rows) {
      const task = `1576326952.${rows.length}`;
      if (failed) events.push({ at_ms: state.at_ms, level: "error", text: `task ${state.functions[number].name} (${task}) on ${state.workers[id].name} failed: line 90412 has 11 fields and not 12`, task });
    }
    const ended = rows.reduce((sum, row) => sum + row[5], 0);
    const jobs = Object.entries(state.jobs);
    const over = jobs.filter(([, job]) => advance(job, ended / jobs.length)).map(([id]) => Number(id));
    for (const id of over) {
      delete state.jobs[id];
      submit();
    }
    state.transfers = transfers();
    const add = (value) => workers.reduce((sum, [, worker]) => sum + value(worker), 0);
    const sample = {
      at_ms: state.at_ms, rate: (ended * 1_000) / TICK_MS, busy: add((worker) => worker.busy * THREADS), threads: size * THREADS,
      unfinished: Object.values(state.jobs).reduce((sum, { counts }) => sum + counts.waiting + counts.processing, 0),
      memory: add((worker) => worker.memory), on_disk: 0, process: add((worker) => worker.vitals.process), is_after_gap: false,
    };
    remember(sample, events, from_ms, rows);
    const change = (set, gone = []) => ({ set, gone });
    const update = { at_ms: state.at_ms, workers: change(state.workers, gone), jobs: change(state.jobs, over), functions: change(state.functions), sample, events, bars: { from_ms, rows, forgotten: 0 }, transfers: state.transfers };
    return isChange ? { ...update, cluster: state.cluster } : update;
  }

  function remember(sample, events, from_ms, rows) {
    state.history.push(sample);
    state.events.push(...events);
    const later = (from_ms - state.bars.from_ms) * 1_000;
    for (const row of rows) state.bars.rows.push(row.with(2, row[2] + later));
    for (const [list, max] of [[state.history, PAST.history], [state.events, PAST.events], [state.bars.rows, PAST.bars]]) list.splice(0, list.length - max);
  }

  while (workersEver < size) join();
  while (jobsEver < SUBJECTS.length) submit();
  for (let past = 0; past < STEPS_PAST; past++) step();
  return { state, step, resume: () => (state.at_ms = Math.max(state.at_ms, Date.now())) };
}
