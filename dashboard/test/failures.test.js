// Tests what the pages say about the failures, tasks and actors of Python clients, on a real node: `./check --nodes`.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";

import { newPage, show, until } from "./browser.js";
import { PYTHON, startCluster } from "./cluster.js";
import { startConsole } from "./console.js";

const LONG_NAME = "a_function_whose_name_is_much_too_long_for_the_screen_of_a_phone_and_has_no_spaces";
const CHAIN = /in download\nKeyError: 'token'\n\nThe above exception led to the following exception:\n\nTraceback.*in download\nConnectionError: HTTP/s;

let cluster;
let node;

before(async () => {
  cluster = await startCluster(["alpha"], ["--python", PYTHON]);
  [node] = cluster.nodes;
});

after(() => cluster?.stop());

async function jobOf(name) {
  const lines = (await cluster.answer("jobs", "--output", "json")).trim().split("\n");
  return lines.map((line) => JSON.parse(line)).find((job) => job.name === name);
}

// This test comes first, so that no page has ever been open.
test("joins and losses without a viewer are listed, each with its name", async (context) => {
  // This request is no viewer, and records no event.
  const hasEvent = (text) => until(text, async () => (await (await cluster.get(node, "/api/v1/overview")).json()).events.some((event) => event.text === text));
  for (const name of ["worker-1", "worker-2"]) {
    const worker = await cluster.addWorker(name);
    await until(`${name} is a worker`, async () => (await cluster.answer("status", "--workers")).split(name).length > 2);
    await hasEvent(`node ${name} is up`);
    worker.child.kill("SIGKILL");
    await hasEvent(`node ${name} is down or has left`);
  }
  const { page } = await cluster.open(context, node, "events");
  const losses = page.getByRole("row", { name: "node worker-2 is down or has left" });
  await losses.getByText("and 1 similar").click();
  await losses.getByText("node worker-1 is down or has left").waitFor();
  await page.getByRole("row", { name: "node worker-2 is up" }).getByText("and 1 similar").waitFor();
  const logged = page.getByRole("row", { name: /worker lost .*worker-2/ });
  assert.doesNotMatch(await logged.innerText(), /[0-9a-f]{12}/);
});

test("a failed submit has its traceback and its cause, also after its task is forgotten", async (context) => {
  const python = startConsole(context, cluster, "downloads");
  await python("for status in 403, 503: wait(client.submit(download, status))");
  // More tasks than the task stream keeps without a viewer.
  await python("client.gather(client.map(abs, range(5000)))");
  await until("the failed tasks are forgotten", async () => (await jobOf("downloads")).erred === 0);

  const { page, errors } = await cluster.open(context, node);
  const failure = page.locator(".failures > li", { hasText: "HTTP 403" });
  assert.match(await failure.locator(".message").innerText(), /^task download \([\d.]+\) on alpha raised ConnectionError: HTTP 403/);
  assert.match(await failure.locator(".traceback").innerText(), CHAIN);
  assert.doesNotMatch(await page.locator("main").innerText(), /hunter2|raise ConnectionError/);

  await show(page, "events");
  const rows = page.getByRole("row", { name: /raised ConnectionError/ });
  assert.equal(await rows.count(), 2);
  await rows.first().getByText("Traceback").click();
  assert.match(await rows.first().locator(".traceback").innerText(), CHAIN);
  await rows.first().getByRole("link", { name: "Explain" }).click();
  await page.getByRole("status").getByText(/has been released after this failure.*on alpha raised ConnectionError: HTTP 503/s).waitFor();
  assert.match(await page.getByRole("status").locator(".traceback").innerText(), CHAIN);
  assert.deepEqual(errors, []);
});

test("failed, cancelled and never-run tasks are not done", async (context) => {
  const python = startConsole(context, cluster, "nothing-succeeds");
  await python("first = dask.delayed(download)(500); total = dask.delayed(len)([dask.delayed(pause)([first, n]) for n in range(5)])");
  await python("try: total.compute()\nexcept ConnectionError: pass");
  await python("futures = client.map(blocked, range(50))");
  const { job } = await until("the scheduler has all tasks", async () => {
    const job = await jobOf("nothing-succeeds");
    return job.processing + job.queued >= 50 && job;
  });
  const { page, errors } = await cluster.open(context, node);
  assert.match(await page.locator(".computations > .failed pre").innerText(), CHAIN);

  const { task } = await until("a blocked task is assigned", async () => {
    const { tasks } = await (await cluster.get(node, `/api/v1/tasks?state=processing&job=${job}`)).json();
    return tasks.find(({ name }) => name === "blocked");
  });
  await page.goto(`${node.url}/#/waiting/${task}`);
  await page.getByRole("status").getByText("is assigned to worker alpha").waitFor();
  await python("client.cancel(futures); del futures; client.stop_unneeded_calls()");
  await page.getByRole("status").getByText(/was cancelled|is not known/).waitFor();

  await show(page, `job/${job}`);
  // The one task that may have succeeded is the client's check of the worker's versions.
  await page.getByText(/^[01] % done: [01] of 5[78] tasks, 1 failed, 50 cancelled, 6 never ran\./).waitFor();
  await show(page, "");
  await page.getByText(/^ended: [01] done, 1 failed, 50 cancelled, 6 never ran/).waitFor();
  assert.match(await cluster.answer("jobs"), /DONE +FAILED +CANCELLED +NEVER RAN.*nothing-succeeds +client here( +[01]){5} +1 +50 +6\n/s);
  await until("top has only this job's failure", async () => (await cluster.answer("top", "--lines", "1")).includes("0 left, 1 failed"));
  assert.deepEqual(errors, []);
});

test("a Python actor has its class, and a mean time without the wait for earlier calls", async (context) => {
  const python = startConsole(context, cluster, "turnstiles");
  await python("turnstile = client.submit(Turnstile, actor=True).result(); calls = [turnstile.admit() for _ in range(10)]");
  const measured_us = 1e6 * Number(await python("print(sum(call.result() for call in calls) / 10)"));
  const { page } = await cluster.open(context, node, "actors");
  await page.getByRole("row", { name: /Turnstile alpha registered 0 10 / }).waitFor();
  const [{ mean_us }] = await (await cluster.get(node, "/api/v1/actor-metrics")).json();
  // With the waits, it would be 5.5 times as much.
  assert.ok(mean_us > 0.9 * measured_us && mean_us < 3 * measured_us, `${mean_us} and ${measured_us}`);
});

test("on a phone, a long name leaves the numbers in view, and a flame graph outlasts a visit to another page", async (context) => {
  const python = startConsole(context, cluster, "phone");
  await python(`futures = client.map(${LONG_NAME}, [0, 3600]); wait(futures[0])`);
  const { job } = await jobOf("phone");
  const { page } = await cluster.open(context, node, "profile", { width: 375 });
  const flame = page.getByRole("button", { name: /^all tasks/ });
  await until("a profile has samples", async () => {
    await page.getByLabel("for", { exact: true }).selectOption("2");
    await page.getByRole("button", { name: "Start" }).click();
    await page.getByRole("button", { name: "Sampling" }).waitFor();
    await page.getByRole("button", { name: "Start" }).waitFor();
    return (await flame.count()) > 0;
  });
  const samples = await flame.getAttribute("aria-label");
  await show(page, "nodes");
  await page.goBack();
  assert.equal(await flame.getAttribute("aria-label"), samples);

  for (const path of ["profile", "tasks", "memory", `job/${job}`]) {
    await show(page, path);
    const row = page.locator("tbody tr, .functions li", { hasText: LONG_NAME.slice(0, 30) }).first();
    const number = row.locator(".number, > .quiet").first();
    await number.waitFor();
    const { x, width } = await number.boundingBox();
    assert.ok(x + width <= 375 && (await page.evaluate(() => document.documentElement.scrollWidth)) <= 375, path);
  }
});

test("a token with a character that no header can carry is just wrong", async (context) => {
  const { page } = await newPage(context);
  await page.goto(node.url);
  await page.getByLabel("Link or token").fill("3f9c…");
  await page.getByRole("button").click();
  assert.match(await page.getByRole("alert").textContent(), /^This token is wrong/);
});
