// Tests of the page in a browser, with three real nodes: `./check --nodes`. They share the cluster, and the last one kills its leader.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, request } from "node:http";
import { join } from "node:path";
import { after, before, test } from "node:test";

import { hintAt, newPage, show, until } from "./browser.js";
import { startCluster } from "./cluster.js";

const NAMES = ["alpha", "beta", "gamma"];
const PAGES = ["", "tasks", "memory", "waiting", "profile", "actors", "entities", "nodes", "events"];
const QUERY = "SELECT kind, sum(price) FROM sales GROUP BY kind ORDER BY kind";

let cluster;

before(async () => {
  cluster = await startCluster(NAMES);
  const rows = Array.from({ length: 1_000 }, (_, at) => `${at % 7},${at}\n`);
  await writeFile(join(cluster.home, "sales.csv"), `kind,price\n${rows.join("")}`);
});

after(() => cluster?.stop());

async function overview(node) {
  return (await cluster.get(node, "/api/v1/overview")).json();
}

function sql(node, statements) {
  return cluster.run("sql", statements, "--table", `sales=${join(cluster.home, "sales.csv")}`, "--join", node.addr);
}

test("no page has an error", async (context) => {
  const { page, errors } = await cluster.open(context, cluster.nodes[1]);
  for (const path of PAGES) await show(page, path);
  await page.getByRole("heading", { name: "Logs" }).waitFor();
  assert.deepEqual(errors, []);
});

test("each node has a round trip", async (context) => {
  const { page } = await cluster.open(context, cluster.nodes[1], "nodes");
  for (const name of NAMES) await page.getByRole("row", { name: new RegExp(`^${name} .* [\\d.]+ (µs|ms|s) `) }).waitFor();
});

test("the figures are those of the API and of the metrics", async (context) => {
  const [, node] = cluster.nodes;
  const { page } = await cluster.open(context, node);
  await page.locator(".figures dd", { hasText: "of 6" }).first().waitFor();
  const shown = Number(await page.locator(".figures dd").first().textContent());
  const workers = Object.values((await overview(node)).workers);
  const metrics = await (await cluster.get(node, "/metrics")).text();
  const threads = [...metrics.matchAll(/^starling_worker_threads\{.*name="(.*)"\} (\d+)$/gm)].map(([, name, count]) => `${name} ${count}`);
  const expected = NAMES.map((name) => `${name} 2`);
  assert.deepEqual([shown, workers.map(({ name, threads }) => `${name} ${threads}`).sort(), threads.sort()], [3, expected, expected]);
});

test("a job is watched from its beginning to its end", async (context) => {
  const [, node] = cluster.nodes;
  const { page, errors } = await cluster.open(context, node);
  await page.getByText("There is no job").waitFor();
  // The client stays connected until its output is read, because the output exceeds the pipe's buffer.
  const client = sql(node, `${QUERY}; SELECT repeat('x', 4000) FROM sales`);
  client.child.stdout.pause();
  context.after(() => client.child.stdout.resume());
  const row = page.locator(".queries > li", { hasText: QUERY });
  await row.getByText(/^\d+ stages? done$/).waitFor();
  await row.getByRole("link").click();
  await page.getByText(/^\d+ scan sales/).first().waitFor();
  await until("the page has the tasks that the API has", async () => {
    const [job] = Object.values((await overview(node)).jobs);
    const done = Object.values(job.functions).reduce((sum, { succeeded }) => sum + succeeded, 0);
    return done > 0 && (await page.getByText(`100 % done: ${done} of ${done} task`).count()) === 1;
  });
  client.child.stdout.resume();
  await page.getByText("This job has ended").waitFor();
  assert.deepEqual(errors, []);
});

test("on the node's own machine, the page opens with the link of `node dashboard` only", async (context) => {
  const [node] = cluster.nodes;
  const { page } = await newPage(context);
  await page.goto(node.url);
  await page.getByRole("heading", { name: "asks for a token" }).waitFor();
  await page.goto((await cluster.answer("dashboard", "--port", new URL(node.url).port)).trim());
  await page.locator(".status.live").waitFor();
});

test("the page works under the path of a proxy, and its cookie stays there", async (context) => {
  const [node] = cluster.nodes;
  const prefix = "/user/ada/proxy/8787";
  const proxy = createServer((asked, answer) => {
    if (!asked.url.startsWith(`${prefix}/`)) return answer.writeHead(404).end();
    const options = { method: asked.method, headers: { ...asked.headers, "x-forwarded-prefix": prefix } };
    const passed = request(node.url + asked.url.slice(prefix.length), options, (got) => got.pipe(answer.writeHead(got.statusCode, got.headers)));
    asked.pipe(passed).on("error", () => answer.destroy());
    answer.on("close", () => passed.destroy());
  });
  await once(proxy.listen(0, "127.0.0.1"), "listening");
  context.after(() => proxy.close().closeAllConnections());
  const { page, errors } = await newPage(context);
  const { hash } = new URL(await cluster.answer("dashboard"));
  await page.goto(`http://127.0.0.1:${proxy.address().port}${prefix}/${hash}`);
  await page.locator(".status.live").waitFor();
  for (const path of PAGES) await show(page, path);
  const paths = (await page.context().cookies()).map(({ path }) => path);
  assert.deepEqual([errors, paths], [[], [`${prefix}/api`]]);
});

test("the page goes on with its bars when the leader is killed", async (context) => {
  const { name: leader } = await cluster.leaderOnceAllVote();
  const node = cluster.nodes.find(({ name }) => name !== leader);
  const { page, errors } = await cluster.open(context, node, "tasks");
  const ask = () => sql(node, QUERY).ended;
  /** The bars of the worker on the node that serves the page. */
  const ownBars = async () => {
    const { workers, bars } = await overview(node);
    return bars.rows.filter(([id]) => workers[id]?.name === node.name);
  };
  const earlier = await until("the node has run a task", async () => {
    await ask();
    const bars = await ownBars();
    return bars.length > 0 && bars;
  });

  cluster.nodes.find(({ name }) => name === leader).child.kill("SIGKILL");
  await show(page, "nodes");
  await page.getByText(new RegExp(`^(?!${leader})\\w+ leads, in term`)).waitFor();
  await page.getByRole("row", { name: new RegExp(`^${leader} down`) }).waitFor();
  await until("the node has its old bars, and new ones", async () => {
    await ask();
    return (await ownBars()).length > earlier.length;
  });
  assert.deepEqual((await ownBars()).slice(0, earlier.length), earlier);
  await show(page, "tasks");
  await page.getByRole("button", { name: "All", exact: true }).click();
  await until("the page draws its rows", async () => /on \w+, thread 1/.test(await hintAt(page, 0.5, 26)));
  assert.deepEqual(errors, []);
});
