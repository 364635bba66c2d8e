// Runs real nodes on loopback, from the program in STARLING_PROGRAM.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

import { newPage, until } from "./browser.js";

const PROGRAM = process.env.STARLING_PROGRAM;
if (!PROGRAM) throw new Error("name the program of the nodes in STARLING_PROGRAM");
/** The interpreter that `python/check --install` provides, and the folder of the package. */
export const PYTHON = fileURLToPath(new URL("../../target/python/bin/python", import.meta.url));
const PYTHONPATH = fileURLToPath(new URL("../../python", import.meta.url));

/** Starts one node per name, with these extra options. Each can be elected leader and serves a dashboard. */
export async function startCluster(names, options = []) {
  const home = await mkdtemp(join(tmpdir(), "starling-page-"));
  const processes = [];
  const nodes = [];
  let token;

  const run = (...args) => startProcess(PROGRAM, args);
  const runPython = (...args) => startProcess(PYTHON, args);
  /** Runs an example of the build that has the program. */
  const runExample = (name, ...args) => startProcess(join(dirname(PROGRAM), "examples", name), args);

  /** Starts a worker that does not vote, and waits until it has joined. */
  async function addWorker(name) {
    const running = run("--name", name, "--role", "worker", "--threads", "1", "--listen", "/ip4/127.0.0.1/tcp/0", "--spill-directory", home, "--join", nodes[0].addr, ...options);
    await until(`${name} has joined`, async () => (await answer("status")).includes(name));
    return running;
  }

  /** The home directory of the process has the cluster's secret. */
  function startProcess(program, args) {
    const child = spawn(program, args, { cwd: home, env: { HOME: home, PATH: process.env.PATH, PYTHONPATH, STARLING_PROGRAM: PROGRAM } });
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

  const get = (node, path) => fetch(node.url + path, { headers: { authorization: `Bearer ${token}` } });

  /** Gives the page's browser the cookie of this node's dashboard. */
  async function signIn(page, node) {
    await page.request.post(`${node.url}/api/session`, { headers: { authorization: `Bearer ${token}` }, failOnStatusCode: true });
  }

  /** Opens a page of this node's dashboard, and waits until it is live. `settings` are those of `newPage`. */
  async function open(context, node, path = "", settings = {}) {
    const opened = await newPage(context, settings);
    await signIn(opened.page, node);
    await opened.page.goto(`${node.url}/#/${path}`);
    await opened.page.locator(".status.live").waitFor();
    return opened;
  }

  /** Waits until the cluster survives the loss of its leader, and returns that node. */
  function leaderOnceAllVote() {
    return until("all nodes vote", async () => {
      const { cluster } = await (await get(nodes[0], "/api/v1/overview")).json();
      const voters = cluster.nodes.filter(({ votes }) => votes);
      return voters.length === names.length && nodes.find(({ name }) => name === cluster.leader);
    });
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
    [, token] = /#token=(\w+)/.exec(await answer("dashboard"));
  } catch (error) {
    await stop();
    throw new Error(processes.map(({ log }) => log).join("\n"), { cause: error });
  }
  return { home, nodes, run, runPython, runExample, addWorker, answer, get, signIn, open, leaderOnceAllVote, stop };
}
