// A mock node, for developing the page without a cluster: `npm run mock -- busy 8787`.
//
// Responses follow /api/openapi.json. All metrics come from a small simulation of workers. A third argument, such as
// 60, speeds up the cluster's clock by that factor, as far as the page keeps up.

import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { fileURLToPath } from "node:url";

import { computations } from "./computations.js";
import { statesOf, taskCounts } from "./counts.js";
import { large } from "./large.js";

const DIST = new URL("../dist/", import.meta.url);
const TICK_MS = 500;
const FUNCTIONS = [
  { name: "flights::load_chunk", ms: 180, nbytes: 24 << 20, share: 0.4 },
  { name: "flights::clean", ms: 90, nbytes: 20 << 20, share: 0.4 },
  { name: "starling_collections::bag::regroup::split_by_key", ms: 45, nbytes: 6 << 20, share: 0.15 },
  { name: "flights::delay_by_airport", ms: 400, nbytes: 80 << 10, share: 0.05 },
];
const MIB = 1 << 20;
const ERROR = 'ValueError: chunk 17 of /srv/flights.csv: line 90412 has 11 fields and not 12\n<script>alert("no")</script>';
const TRACEBACK = `Traceback (most recent call last):\n  File "/srv/<b>flights</b>.py", line 31, in clean\n${ERROR}`;
/** The longest time without an update. A node sends them even if nothing changes. */
const IDLE_UPDATE_MS = 2_000;

/** The initial state of each scenario. */
const SCENARIOS = {
  empty: { workers: 2, threads: 8, tasks: [] },
  busy: { workers: 8, threads: 4, tasks: [["flights 2026", 400_000], ["nightly report", 90_000], ["", 96]] },
  short: { workers: 4, threads: 4, tasks: [["brief", 800]], isNew: true },
  trouble: { workers: 5, threads: 4, tasks: [["flights 2026", 200_000], ["train <b>model</b>", 40]] },
  // A healthy cluster, on which a computation has just failed.
  notebook: { workers: 2, threads: 4, tasks: [["", 20_000]] },
  large: { workers: 1_000 },
  // Requires the token `0123`.
  locked: { workers: 2, threads: 8, tasks: [] },
  leaderless: { workers: 3, threads: 4, tasks: [["flights 2026", 3_000]] },
};

/** A seeded random number generator. */
function numbers(seed) {
  return () => {
    seed = (seed * 1_664_525 + 1_013_904_223) >>> 0;
    return seed / 2 ** 32;
  };
}

function simulation(name) {
  const { workers: size, threads, tasks, isNew } = SCENARIOS[name];
  const random = numbers(7);
  const isBad = name === "trouble";
  const names = ["alpha", "beta", "gamma", "delta", "epsilon", "zeta", "eta", "theta"];
  const node = (at) => ({
    node: (0x0aa98b402b1e + at * 7_919_000_003).toString(16).padStart(12, "0").slice(-12),
    name: names[at],
    role: at < 3 ? "auto" : "worker",
    leads: at === 0 && name !== "leaderless",
    votes: at < 3 && size > 2,
    is_up: !(isBad && at === 2) && !(name === "leaderless" && at < 2),
    addrs: at % 4 === 3 ? [] : [`/ip4/10.12.0.${at + 10}/tcp/8786`],
  });
  const nodes = Array.from({ length: size }, (_, at) => node(at));
  const losses = {
    empty: ["if alpha is lost, the cluster stops until alpha is started again with its data directory"],
    trouble: ["gamma is down, one of the voters alpha, beta, gamma: the loss of another one stops the cluster until one is back"],
    leaderless: ["1 of 3 voters answers: no task is scheduled until one of alpha, beta is back"],
  };
  const cluster = {
    served_by: nodes.find((node) => node.is_up).name,
    version: "0.1.0",
    term: 305,
    leader: nodes.find((node) => node.leads)?.name ?? null,
    nodes,
    problems: isBad ? ["alpha cannot write to its disk: no new detached jobs and data sets are stored"] : [],
    is_stale: name === "leaderless",
    losses: losses[name] ?? ["survives the loss of any one of alpha, beta, gamma; not of two at a time"],
  };
  const workers = {};
  nodes.forEach((node, at) => {
    if (!node.is_up) return;
    workers[at] = {
      name: node.name, node: node.node, host: node.name, threads, processing: 0, queued: 0, backlog_us: 0, busy: 0,
      is_paused: isBad && at === 1, threads_abandoned: isBad && at === 3 ? 1 : 0, memory_limit: 16 * 1024 * MIB, memory: 0, on_disk: 0, outputs: 0,
    };
  });
  const jobs = {};
  tasks.forEach(([name, count], at) => {
    const functions = {};
    for (const { name, share } of FUNCTIONS) functions[name] = taskCounts({ waiting: Math.round(count * share) });
    jobs[1_576_326_952 + at] = { name, has_client: at !== 1, weight: 1 + at, threads: 0, run_us: 0, is_detached: at === 1, data_sets: at === 1 ? ["prices-2026"] : [], counts: {}, functions };
  });
  const functions = {};
  const state = { at_ms: Date.now() - 120_000, cluster, workers, jobs, functions, history: [], events: [], bars: { from_ms: 0, rows: [], forgotten: 0 }, transfers: [] };
  state.bars.from_ms = state.at_ms;
  const free = new Map(Object.keys(workers).map((id) => [id, new Array(threads).fill(state.at_ms)]));
  const sum = (job) => {
    const total = taskCounts();
    for (const counts of Object.values(job.functions)) for (const key in total) total[key] += counts[key];
    job.counts = total;
    job.threads = total.processing;
    job.run_us = (total.memory + total.released) * 200_000;
  };

  const vitals = (worker, process) => ({
    process, cpu_percent: Math.round(worker.busy * threads * 96), spill_at: Math.round(worker.memory_limit * 0.7), pause_at: Math.round(worker.memory_limit * 0.8),
    disk_free: 210 * 1024 * MIB, received: Math.round(fetched.filter(({ to }) => to === worker.name).reduce((sum, { nbytes }) => sum + nbytes, 0)), sent: 0,
    finished: 0, failed: 0, run_us: 0,
    spilled: worker.on_disk, fetch_rate: fetched.filter(({ to }) => to === worker.name).reduce((sum, { rate }) => sum + rate, 0), spill_rate: worker.is_paused ? 90 * MIB : 0,
  });
  const up = Object.values(workers).slice(0, 8).map(({ name }) => name);
  const fetched = up.flatMap((to, at) => [1, 2].map((by) => ({ from: up[(at + by) % up.length], to, nbytes: 0, rate: 0 }))).filter(({ from, to }) => from !== to);
  /** Lets busy workers fetch outputs from each other. */
  const transfer = () => {
    const isBusy = Object.values(workers).some((worker) => worker.busy > 0);
    fetched.forEach((one, at) => {
      one.rate = isBusy ? Math.round((1 + random()) * 30 * MIB / (1 + at)) : 0;
      one.nbytes += one.rate / 2;
    });
    state.transfers = fetched.map((one) => ({ ...one, nbytes: Math.round(one.nbytes) })).sort((one, other) => other.rate - one.rate);
  };

  /** Advances the clock by half a second, and returns the update. */
  function step() {
    const from_ms = state.at_ms;
    state.at_ms += TICK_MS;
    const rows = [];
    const events = [];
    let ended = 0;
    const open = Object.entries(jobs).filter(([, job], at) => !(isBad && at === 1) && Object.values(job.functions).some((counts) => counts.waiting > 0));
    for (const [id, lanes] of cluster.leader ? free : []) {
      const worker = workers[id];
      if (worker.is_paused) {
        Object.assign(worker, { processing: 2, busy: 0, memory: 4_565 * MIB, on_disk: 21 * 1024 * MIB, outputs: 912, backlog_us: 9_000_000 });
        worker.vitals = { ...vitals(worker, 15_200 * MIB), disk_free: 480 * MIB };
        continue;
      }
      let busy = 0;
      lanes.forEach((at, lane) => {
        while (at < state.at_ms && open.length > 0) {
          const [job, { functions: all }] = open[Math.floor(random() * open.length)];
          const choices = FUNCTIONS.filter(({ name }) => all[name].waiting > 0);
          if (choices.length === 0) break;
          const chosen = choices[Math.min(choices.length - 1, Math.floor(random() * random() * choices.length * 1.6))];
          const ms = chosen.ms * (0.5 + random()) * (random() < 0.01 ? 12 : 1);
          const failed = isBad && random() < 0.02 ? 1 : 0;
          const number = FUNCTIONS.indexOf(chosen);
          rows.push([Number(id), lane, Math.round((at - from_ms) * 1_000), Math.round(ms * 1_000), number, 1, Math.round(ms * 1_000), failed]);
          const counts = all[chosen.name];
          counts.waiting = Math.max(0, counts.waiting - 1);
          counts[failed ? "erred" : random() < 0.7 ? "released" : "memory"]++;
          counts[failed ? "failed" : "succeeded"]++;
          functions[number] ??= { name: chosen.name, finished: 0, failed: 0, run_us: 0, run_us_max: 0, slowest: "", nbytes: 0 };
          const known = functions[number];
          known.finished += 1 - failed;
          known.failed += failed;
          known.run_us += Math.round(ms * 1_000);
          known.nbytes += chosen.nbytes;
          const task = `${job}.${counts.released + counts.memory}`;
          if (ms * 1_000 > known.run_us_max) Object.assign(known, { run_us_max: Math.round(ms * 1_000), slowest: task });
          if (failed) events.push({ at_ms: state.at_ms, level: "error", text: `task ${chosen.name} (${task}) on ${worker.name} raised ${ERROR}`, task, traceback: TRACEBACK });
          ended++;
          at += ms + (random() < 0.04 ? 250 * random() : 1);
        }
        lanes[lane] = Math.max(at, state.at_ms - 50);
        busy += at > state.at_ms ? 1 : 0;
      });
      const load = busy / lanes.length;
      Object.assign(worker, {
        processing: Math.round(load * threads * 1.5), queued: 0, busy: load, backlog_us: Math.round(load * 40_000 * (isBad && id === "3" ? 900 : 1)),
        memory: Math.round((0.25 + 0.2 * Math.sin(state.at_ms / 20_000 + Number(id)) + (open.length > 0 ? 0.1 : -0.2)) * worker.memory_limit * (open.length > 0 ? 1 : 0.1)),
        on_disk: isBad ? 3 * 1024 * MIB : 0, outputs: open.length > 0 ? 240 + Math.floor(random() * 40) : 0,
      });
      // One worker is unresponsive.
      if (!isBad || id !== "4") worker.vitals = vitals(worker, worker.memory + Math.round((300 + 900 * load) * MIB));
    }
    transfer();
    for (const job of Object.values(jobs)) sum(job);
    // Its tasks ask for a resource that no worker has.
    if (isBad) Object.assign(Object.values(jobs)[1].counts, { no_worker: 40, waiting: 0 });
    // Some of the waiting tasks are shown as assigned and ready.
    for (const [, { counts }] of open) {
      const threads = Math.min(counts.waiting, 24);
      const ready = Math.min(counts.waiting - threads, 300);
      Object.assign(counts, { processing: threads, queued: ready, waiting: counts.waiting - threads - ready });
    }
    const all = Object.values(workers);
    const add = (value) => all.reduce((sum, worker) => sum + value(worker), 0);
    const sample = {
      at_ms: state.at_ms, rate: (ended * 1_000) / TICK_MS, busy: add((worker) => worker.busy * worker.threads), threads: add((worker) => worker.threads),
      unfinished: Object.values(jobs).reduce((sum, { counts }) => sum + counts.waiting + counts.queued + counts.processing + counts.no_worker, 0),
      memory: add((worker) => worker.memory), on_disk: add((worker) => worker.on_disk), process: add((worker) => worker.vitals?.process ?? 0), is_after_gap: !cluster.leader,
    };
    state.history.push(sample);
    state.events.push(...events);
    const later = (from_ms - state.bars.from_ms) * 1_000;
    for (const row of rows) state.bars.rows.push(row.with(2, row[2] + later));
    state.bars.rows.splice(0, state.bars.rows.length - 20_000);
    const change = (set) => ({ set, gone: [] });
    return { at_ms: state.at_ms, workers: change(workers), jobs: change(jobs), functions: change(functions), sample, events, bars: { from_ms, rows, forgotten: 0 }, transfers: state.transfers };
  }

  state.events.push({ at_ms: state.at_ms, level: "info", text: "alpha leads, in term 305" });
  for (let past = 0; past < (isNew ? 0 : 239); past++) step();
  if (isBad) state.events.push({ at_ms: state.at_ms - 40_000, level: "warning", text: "node gamma is down or has left" });
  /** Resumes at the current time after a period without viewers. An accelerated clock may be ahead. */
  const resume = () => {
    state.at_ms = Math.max(state.at_ms, Date.now());
    for (const lanes of free.values()) lanes.fill(state.at_ms);
  };
  for (const job of Object.values(jobs)) sum(job);
  resume();
  return { state, step, resume };
}

const WHY = {
  waiting: "waits for 2 inputs:\n  flights::load_chunk (1576326952.4411), which is processing\n  flights::load_chunk (1576326952.4412), which is queued",
  queued: "is queued: its inputs are there, and no worker has capacity for it\n  300 tasks are in its queue; the next is flights::clean (1576326952.812), which is queued\n  alpha: has 6 tasks, which are expected to take 41 ms",
  no_worker: "could run, but no worker may run it:\n  alpha: has 0 of the resource gpu, and the task takes 1\n  beta: has 0 of the resource gpu, and the task takes 1",
  erred: `has failed: task flights::clean (1576326952.812) on beta raised ${ERROR}`,
};

function profile(state) {
  const isBusy = Object.values(state.workers).some((worker) => worker.busy > 0);
  const stacks = isBusy
    ? [
        { function: "flights::load_chunk", frames: ["flights::read_lines", "flate2::read::GzDecoder::read", "miniz_oxide::inflate::core::decompress"], samples: 610 },
        { function: "flights::load_chunk", frames: ["flights::read_lines", "flights::Line::<T>::parse", "core::num::parse"], samples: 240 },
        { function: "flights::load_chunk", frames: ["flights::read_lines", "flights::Line::<T>::parse"], samples: 90 },
        { function: "flights::clean", frames: ["flights::without_gaps", "alloc::vec::Vec<T>::push"], samples: 205 },
        { function: "flights::delay_by_airport", frames: ["std::collections::HashMap::entry"], samples: 130 },
        { function: "flights::delay_by_airport", frames: [], samples: 22 },
      ]
    : [];
  return { samples: stacks.reduce((sum, { samples }) => sum + samples, 0), stacks };
}

function actorMetrics(state) {
  if (Object.keys(state.jobs).length === 0) return [];
  const totals = { name: "totals", type_name: "services::Total", is_group: false, node: "alpha", state: "running", restarts: 0, problem: null, mailbox_depth: 0, handled: 48_210, mean_us: 12.5, p99_us_max: 100 };
  const problem = "its state cannot be loaded: the nodes [<i>gamma</i>] do not answer, and may have its latest snapshot: start them on their data directories";
  return [
    { ...totals, name: "<i>ledger</i>", state: "waiting", problem, mailbox_depth: null, handled: null, mean_us: null, p99_us_max: null },
    { ...totals, name: "mailer", type_name: "services::Mailer", restarts: 2, problem: "it panicked", mailbox_depth: 3_900, handled: 412, mean_us: 840_000, p99_us_max: null },
    { ...totals, name: "caches", type_name: "services::Cache", is_group: true, state: null },
    totals,
  ];
}

function entities(state) {
  const none = { hosts: [], undelivered_posts: 0, dead_letters: 0, table_bytes: 0, log_bytes: 0, lagging: [], feeds: [] };
  if (Object.keys(state.jobs).length === 0) return none;
  const load = { shards: 256, active: 12_000, bytes: 3 * MIB, handled: 480_000, failed: 7, stuck: 2 };
  const cart = { type_name: "<i>cart</i>", hosted_version: 1, node: "alpha", version: 1, load };
  const hosts = [cart, { ...cart, node: "beta", version: 2, load: { ...load, shards: 0, stuck: 0 } }, { ...cart, node: "gamma", load: null }];
  return { hosts, undelivered_posts: 14, dead_letters: 3, table_bytes: 120 * MIB, log_bytes: 6 * MIB, lagging: ["gamma"], feeds: [{ type_name: "<i>cart</i>", name: "report", pending: 1_200 }] };
}

const NEEDS_NO_LEADER = ["/api/v1/overview", "/api/v1/logs", "/api/v1/round-trips"];

const STORE_TRAFFIC = { slots: 2, waiting_slots: 1.5, requests_in_flight: 24, read_bytes_per_second: 90 * MIB, written_bytes_per_second: 0, throttled_per_second: 0.5 };

const NATIVE_CALLS = [
  { function: "mean_chunk", outcome: "native", reason: "", count: 30 },
  { function: "load_store_chunk", outcome: "declined", reason: "the write has a lock", count: 8 },
  { function: "getter", outcome: "failed", reason: "OSError: <i>path</i>", count: 2 },
];

function answer(state, url, clientComputations) {
  const path = url.pathname.replace("/api/v1/", "");
  if (path === "overview") return state;
  if (path === "actors") return [{ name: "totals", type_name: "services::Total", node: "alpha", state: "running", restarts: 0, problem: null }];
  if (path === "actor-metrics") return actorMetrics(state);
  if (path === "entities") return entities(state);
  if (path === "outputs") return Object.values(state.functions).map(({ name, nbytes, finished }) => ({ name, nbytes: Math.round(nbytes / 9), outputs: Math.round(finished / 9) }));
  if (path === "exchanges") return Object.values(state.functions).slice(0, 2).map(({ name, slowest }, at) => ({ task: slowest, name, sources: 200, partitions: 100, partitions_loaded: 100 - 60 * at, nbytes: (4000 - 2400 * at) * MIB, sent: (3000 - 1800 * at) * MIB, spilled: 2500 * MIB, largest: (400 - 355 * at) * MIB, median: 36 * MIB }));
  const hasJobs = Object.keys(state.jobs).length > 0;
  if (path === "client-computations") return clientComputations;
  if (path === "computations") return hasJobs ? [{ at_ms: state.at_ms, name: "groupby(<i>day</i>).sum", steps: 5, engine_steps: 4, reason: ".dt.to_period: the engine has no periods" }] : [];
  if (path.endsWith("/native-calls")) return NATIVE_CALLS;
  if (path.endsWith("/store-traffic")) return [0, 900].map((age_ms) => ({ at_ms: state.at_ms - age_ms, ...STORE_TRAFFIC }));
  if (path === "resumed-runs") return hasJobs ? [{ at_ms: state.at_ms, run: "1", journal: "/scratch/<i>journal</i>", tasks: 10_000, resumed_tasks: 8_120, notes: ["12 inputs changed"] }] : [];
  if (path === "outputs/largest") return { outputs: Object.values(state.functions).slice(0, 10).map(({ name, slowest }, at) => ({ task: slowest, name, nbytes: (24 - at) * MIB, holders: [state.cluster.served_by] })), are_too_many: false };
  if (path === "round-trips") return state.cluster.nodes.map(({ node, is_up }, at) => ({ node, round_trip_us: is_up ? 180 + 70 * at : null }));
  if (path === "logs") return { lines: state.cluster.problems.map((text) => ({ node: "alpha", at_ms: state.at_ms, level: "error", text: `${text} <b>path</b>=/srv` })), silent: [] };
  if (path === "scaling") return { desired_workers: Object.keys(state.workers).length, desired_threads: state.history.at(-1)?.threads ?? 0, surplus: [] };
  if (path === "profile") return profile(state);
  if (path === "tasks") {
    const [job, known] = Object.entries(state.jobs).find(([, job]) => job.counts[url.searchParams.get("state")] > 0) ?? [];
    const first = 1_000 * Object.keys(WHY).indexOf(url.searchParams.get("state"));
    const tasks = known ? [812, 813, 814, 815].map((index) => ({ task: `${job}.${first + index}`, name: "flights::clean" })) : [];
    return { tasks, more: tasks.length > 0 };
  }
  if (path.startsWith("tasks/")) {
    const task = path.slice(6);
    if (!/^\d+\.\d+$/.test(task)) return undefined;
    const failure = state.events.findLast((event) => event.task === task);
    if (failure) return { task, name: "", text: `task ${task} has been released after this failure:\n${failure.text}`, traceback: failure.traceback };
    const key = state.jobs[task.split(".")[0]] && Object.keys(WHY)[Math.floor(task.split(".")[1] / 1_000)];
    return { task, name: "flights::clean", text: `task flights::clean (${task}) ${WHY[key] ?? "is not known: it was never submitted, or all clients that held its result have released it"}` };
  }
  const job = state.jobs[/^jobs\/(\d+)\/graph$/.exec(path)?.[1]];
  if (job && job.name !== "") return { nodes: Object.entries(job.functions).map(([name, counts]) => ({ name, task: null, counts: statesOf(counts) })), edges: [[0, 1, 4_800], [1, 2, 4_800], [2, 3, 36_000]] };
  const one = (key) => statesOf({ [key]: 1 });
  const node = (_, at) => ({ name: at < 16 ? "flights::load_chunk" : at < 24 ? "flights::clean" : "flights::delay_by_airport", task: `1576326954.${at}`, counts: one(at < 10 ? "memory" : at < 14 ? "processing" : "waiting") });
  return { nodes: Array.from({ length: 25 }, node), edges: Array.from({ length: 24 }, (_, at) => (at < 16 ? [at, 16 + (at >> 1), 1] : [at, 24, 1])) };
}

/** The update of a mock whose clock stands still. */
function emptyUpdate({ at_ms, history }) {
  const unchanged = { set: {}, gone: [] };
  const sample = { rate: 0, busy: 0, threads: 0, unfinished: 0, memory: 0, on_disk: 0, process: 0, ...history.at(-1), at_ms, is_after_gap: false };
  return { at_ms, workers: unchanged, jobs: unchanged, functions: unchanged, sample, events: [], bars: { from_ms: at_ms, rows: [], forgotten: 0 } };
}

/**
 * Starts a mock node for a scenario. With a token, it requires that token. Port 0 picks a free port.
 *
 * The clock runs at `speed` times real time, or only through `play` if that is 0. `workers` sizes the "large" scenario.
 */
export async function start(scenario, { port = 0, token, speed = 1, workers = SCENARIOS[scenario].workers } = {}) {
  const { state, step, resume } = scenario === "large" ? large(workers, numbers(7)) : simulation(scenario);
  const started_ms = state.at_ms;
  const viewers = new Set();
  const isBehind = () => viewers.size === 0 || [...viewers].some((viewer) => viewer.writableNeedDrain);
  const send = (response, event, data) => response.write(`event: ${event}\ndata: ${JSON.stringify(data)}\n\n`);
  /** Advances the clock by half a second. `change` may modify the update before it is sent. */
  const tell = (change) => {
    const update = step();
    change?.(update);
    broadcast(update);
  };
  const broadcast = (update) => {
    for (const viewer of viewers) send(viewer, "update", update);
    idleTimer.refresh();
  };
  const idleTimer = setTimeout(() => broadcast(emptyUpdate(state)), IDLE_UPDATE_MS);
  const tick = () => isBehind() || tell();
  const timer = speed > 0 ? setInterval(tick, TICK_MS / speed) : undefined;
  /** Advances the clock by `ms`, as fast as the viewers read. */
  const play = async (ms) => {
    const next = () => new Promise((go) => (isBehind() ? setTimeout(go, 2) : setImmediate(go)));
    for (const end = state.at_ms + ms; state.at_ms < end; await next()) tick();
  };
  const server = createServer(async (request, response) => {
    const url = new URL(request.url, "http://localhost");
    const json = (status, value, headers = {}) => response.writeHead(status, { "content-type": "application/json", ...headers }).end(JSON.stringify(value));
    if (url.pathname.startsWith("/api/")) {
      const given = request.headers.authorization?.replace("Bearer ", "") ?? /mock=([^;]+)/.exec(request.headers.cookie ?? "")?.[1];
      if (token && given !== token) return json(401, { error: "a token is required: `node dashboard` prints a link with it" });
      if (url.pathname === "/api/session") return response.writeHead(204, { "set-cookie": `mock=${given}; HttpOnly; SameSite=Strict; Path=/` }).end();
      if (url.pathname === "/api/v1/stream") {
        response.writeHead(200, { "content-type": "text/event-stream", "cache-control": "no-cache" });
        if (viewers.size === 0) resume();
        send(response, "overview", state);
        viewers.add(response);
        return request.on("close", () => viewers.delete(response));
      }
      if (!state.cluster.leader && !NEEDS_NO_LEADER.includes(url.pathname)) {
        return json(504, { error: "the cluster does not answer in time: it is busy, or has no leader; check `node status`" });
      }
      const value = answer(state, url, computations(scenario, state.at_ms, started_ms));
      return value ? json(200, value) : json(400, { error: "this is not a task id: write it as JOB.INDEX, such as 7.12" });
    }
    const types = { "/": "text/html", "/app.js": "text/javascript", "/app.css": "text/css" };
    const type = types[url.pathname];
    if (!type) return json(404, { error: "there is no such page" });
    const text = await readFile(new URL(url.pathname === "/" ? "index.html" : url.pathname.slice(1), DIST));
    const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";
    response.writeHead(200, { "content-type": `${type}; charset=utf-8`, "content-security-policy": policy }).end(text);
  });
  await new Promise((listening) => server.listen(port, "127.0.0.1", listening));
  const close = () => {
    clearInterval(timer);
    clearTimeout(idleTimer);
    server.closeAllConnections();
    return new Promise((closed) => server.close(closed));
  };
  return { port: server.address().port, state, play, tell, close };
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [scenario = "busy", port = "8787", speed = "1"] = process.argv.slice(2);
  if (!SCENARIOS[scenario]) throw new Error(`there is no scenario ${scenario}: take one of ${Object.keys(SCENARIOS).join(", ")}`);
  if (!(Number(speed) > 0)) throw new Error(`the clock cannot be ${speed} times as fast: give a number above 0`);
  const node = await start(scenario, { port: Number(port), speed: Number(speed), token: scenario === "locked" ? "0123" : undefined });
  console.log(`http://localhost:${node.port}`);
}
