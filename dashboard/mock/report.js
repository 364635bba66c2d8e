// A performance report as `Cluster::performance_report` writes it: the built page with its data inside.

import { readFile } from "node:fs/promises";

const dist = (name) => readFile(new URL(`../dist/${name}`, import.meta.url), "utf8");
const SECOND = 1_000_000;
const GIB = 2 ** 30;

/** One minute of activity on two workers. */
function recorded() {
  const at_ms = Date.UTC(2026, 5, 1, 12);
  const names = ["flights::load_chunk", "flights::clean"];
  const sums = (name) => ({ name, finished: 0, failed: 0, run_us: 0, run_us_max: 0, slowest: "", nbytes: 0 });
  const functions = Object.fromEntries(names.map((name, number) => [number, sums(name)]));
  const by_worker = { 1: sums("<b>alpha</b>"), 2: sums("beta") };
  const rows = [];
  for (let at = 0; at < 58; at++) {
    for (const worker of [1, 2]) {
      for (const thread of [0, 1]) {
        const run = ((at * 7 + worker * 3 + thread) % 9) * 0.1 * SECOND;
        const failed = at % 20 === 7 && thread === 1 ? 1 : 0;
        rows.push([worker, thread, at * SECOND, run, thread, 1, run, failed]);
        for (const one of [functions[thread], by_worker[worker]]) {
          one[failed ? "failed" : "finished"]++;
          one.run_us += run;
          one.nbytes += 3 << 20;
          if (run > one.run_us_max) Object.assign(one, { run_us_max: run, slowest: `7.${at}` });
        }
      }
    }
  }
  const worker = (name) => ({
    name, node: "", host: "", threads: 2, processing: 0, queued: 0, backlog_us: 0, busy: 0, is_paused: false, threads_abandoned: 0, memory_limit: 4 * GIB,
    memory: 2 * GIB, on_disk: GIB, outputs: 0, vitals: { process: 3 * GIB, spill_at: 2.8 * GIB, pause_at: 3.2 * GIB, disk_free: 90 * GIB },
  });
  const history = Array.from({ length: 60 }, (_, at) => ({
    at_ms: at_ms - 60_000 + at * 1_000, rate: 4, busy: 1.6 + Math.sin(at), threads: 4, unfinished: 0, memory: (at * GIB) / 15, on_disk: (at * GIB) / 30, process: (at * GIB) / 10,
  }));
  const text = 'task flights::clean (7.12) failed: line 90412 has 11 fields and not 12 </script><script>alert("no")</script>';
  const overview = {
    at_ms, cluster: { served_by: "", version: "0.1.0", term: 0, leader: null, nodes: [], problems: [], is_stale: false, losses: [] }, workers: { 1: worker("<b>alpha</b>"), 2: worker("beta") },
    jobs: {}, functions, history, events: [{ at_ms, level: "error", text }], bars: { from_ms: at_ms - 60_000, rows, forgotten: 0 },
    transfers: [{ from: "beta", to: "<b>alpha</b>", nbytes: 6 * GIB, rate: GIB / 10 }],
  };
  const moves = { 1: [{ from: at_ms - 50_000, to: at_ms - 20_000, fetch_rate: GIB / 5, spill_rate: 0 }], 2: [] };
  const exchanges = [{ task: "7.0", name: "<i>merge</i>", sources: 200, partitions: 100, partitions_loaded: 100, nbytes: 8 * GIB, sent: 6 * GIB, spilled: 2 * GIB, largest: GIB, median: GIB / 16 }];
  return { overview, by_worker, moves, exchanges, is_partial: false };
}

export async function report() {
  const [index, script, style] = await Promise.all(["index.html", "app.js", "app.css"].map(dist));
  const data = JSON.stringify(recorded()).replaceAll("<", "\\u003c");
  const page = index.replace(/<script type="module".*<\/script>/, "").replace(/<link rel="stylesheet".*>/, () => `<style>${style}</style>`);
  return page.replace("</body>", () => `<script id="data" type="application/json">${data}</script><script type="module">${script}</script></body>`);
}
