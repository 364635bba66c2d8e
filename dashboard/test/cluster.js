// Runs real nodes on loopback, from the program in STARLING_PROGRAM.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { until } from "./browser.js";

const PROGRAM = process.env.STARLING_PROGRAM;
if (!PROGRAM) throw new Error("name the program of the nodes in STARLING_PROGRAM");

/** Starts one node per name, with these extra options. Each can be elected leader and serves a dashboard. */
export async function startCluster(names, options = []) {
  const home = await mkdtemp(join(tmpdir(), "starling-page-"));
  const processes = [];
  const nodes = [];

  /** Starts the program. Its home directory has the cluster's secret. */
  function run(...args) {
    const child = spawn(PROGRAM, args, { cwd: home, env: { HOME: home, PATH: process.env.PATH } });
    const running = { child, ended: once(child, "close"), out: "", log: "" };
    child.stdout.on("data", (text) => (running.out += text));
    child.stderr.on("data", (text) => (running.log += text));
    processes.push(running);
    return running;
  }

  /** Runs a subcommand that must succeed, and returns its output. */
  async function answer(...args) {
    const running = run(...args, "--join", nodes[0].addr);
    const [code] = await running.ended;
    if (code !== 0) throw new Error(`node ${args.join(" ")} failed: ${running.log}`);
    return running.out;
  }

  async function stop() {
    for (const { child } of processes) child.kill("SIGKILL");
    await Promise.all(processes.map(({ ended }) => ended));
    await rm(home, { recursive: true });
  }

  try {
    for (const name of names) {
      const joining = nodes.length > 0 ? ["--join", nodes[0].addr] : [];
      const places = ["--listen", "/ip4/127.0.0.1/tcp/0", "--dashboard-address", "127.0.0.1:0", "--spill-directory", home];
      const running = run("--name", name, "--threads", "2", ...places, ...joining, ...options);
      const said = async (pattern) => (await until(`${name} says ${pattern}`, () => pattern.exec(running.log)))[1];
      nodes.push({ name, child: running.child, addr: await said(/listening on (\S+)\n/), url: await said(/the dashboard is at (\S+)\n/) });
    }
    await answer("status", "--wait", String(names.length));
  } catch (error) {
    await stop();
    throw new Error(processes.map(({ log }) => log).join("\n"), { cause: error });
  }
  return { home, nodes, run, answer, stop };
}
