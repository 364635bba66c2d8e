// Browser tests of the page, against mock nodes: `npm test`.

import assert from "node:assert/strict";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { taskCounts } from "../mock/counts.js";
import { report } from "../mock/report.js";
import { start } from "../mock/server.js";
import { hintAt, newPage, open, openFile, show, until } from "./browser.js";

const PAGES = ["", "tasks", "memory", "waiting", "profile", "actors", "entities", "nodes", "events", "job/1576326952"];

for (const scenario of ["empty", "busy", "trouble", "leaderless"]) {
  test(`no page of the cluster "${scenario}" has an error`, async (context) => {
    const { page, errors } = await open(context, scenario);
    for (const path of PAGES) await show(page, path);
    // The browser logs the timeouts of a cluster without a leader.
    assert.deepEqual(errors.filter((error) => scenario !== "leaderless" || !error.includes("status of 504")), []);
  });
}

test("no page is wider than a phone", async (context) => {
  const { page } = await open(context, "trouble", { width: 360 });
  const wide = [];
  for (const path of PAGES) {
    await show(page, path);
    if (await page.evaluate(() => document.documentElement.scrollWidth > innerWidth)) wide.push(path);
  }
  assert.deepEqual(wide, []);
});

test("the figures are those of the API", async (context) => {
  const { page, node } = await open(context, "busy");
  const shown = await page.locator(".figures dd").first().textContent();
  assert.equal(Number(shown), Object.keys(node.state.workers).length);
});

test("the overview says what ran on the engine, and what was resumed", async (context) => {
  const { page } = await open(context, "busy");
  assert.match(await page.getByRole("row", { name: "groupby(<i>day</i>).sum" }).innerText(), /4 of 5.*to_period/s);
  assert.match(await page.locator(".resumed li").innerText(), /<i>journal<\/i>.*resumed 8.120 of 10.000 tasks.*12 inputs changed/s);
});

test("the actors are shown with their mailboxes, times and problems", async (context) => {
  const { page } = await open(context, "busy", { path: "actors" });
  assert.match(await page.getByRole("row", { name: "mailer" }).innerText(), /3,900\s+412\s+840 ms\s+over 10 s\s+2\s+it panicked/);
  assert.match(await page.locator(".actor-problem").innerText(), /^<i>ledger<\/i> does not run: .*<i>gamma<\/i>/);
});

test("the entities are shown with their hosts, versions and problems", async (context) => {
  const { page } = await open(context, "busy", { path: "entities" });
  assert.match(await page.getByRole("row", { name: "alpha" }).innerText(), /<i>cart<\/i>\s+alpha\s+1\s+256\s+12,000.*480,000\s+7\s+2/s);
  assert.match(await page.getByRole("row", { name: "beta" }).innerText(), /2, waits for the other nodes/);
  assert.match(await page.locator("main").innerText(), /3 messages are set aside.*is behind: gamma/s);
  assert.match(await page.getByRole("row", { name: "report" }).innerText(), /report\s+<i>cart<\/i>\s+1,200/);
});

test("a job is watched from its beginning to its end", async (context) => {
  const { page } = await open(context, "short");
  const text = page.locator(".jobs .row span");
  const seen = new Set();
  while (!seen.has("done")) seen.add((await text.textContent()).replace(/ %.*/, " %"));
  assert.ok(seen.size > 1, "it was done at once");
});

/** The distance from the top of the task stream to the first row, and to the strip of a worker with 8 threads. */
const [ROW_Y, STRIP_Y] = [26, 126];

/** Opens the task stream of a cluster with a frozen clock. It shows 30 seconds, of which the last 10 have bars. */
async function stillTasks(context, workers = 10) {
  const opened = await open(context, "large", { path: "tasks", speed: 0, workers });
  await opened.page.locator(".timeline canvas").waitFor();
  await opened.node.play(1_000);
  return opened;
}

/** Waits until the page has all updates so far. */
async function caughtUp({ node, page }) {
  const name = `mark at ${node.state.at_ms}`;
  node.tell((update) => (update.functions = { set: { 999: { ...node.state.functions[0], name, run_us: 2 ** 50 } }, gone: [] }));
  await page.getByRole("button", { name }).waitFor();
  await page.evaluate(() => new Promise((drawn) => requestAnimationFrame(() => setTimeout(() => requestAnimationFrame(drawn), 50))));
}

for (const [what, is_after_gap, hint] of [["in which nobody looked is not shown as idleness", true, /^not recorded/], ["between slow looks is recorded", false, /^idle/]]) {
  test(`a time ${what}`, async (context) => {
    const { node, page } = await stillTasks(context);
    node.state.at_ms += 10_000;
    node.tell((update) => Object.assign(update.sample, { is_after_gap }));
    await node.play(5_000);
    await caughtUp({ node, page });
    // The middle of that time is 10 seconds old.
    assert.match(await hintAt(page, 0.73, ROW_Y), hint);
  });
}

test("a few rows use the height of the page", async (context) => {
  const { page } = await stillTasks(context, 4);
  const box = page.locator(".timeline");
  for (const height of [900, 1_400, 800]) {
    await page.setViewportSize({ width: 1_280, height });
    const fits = () => box.evaluate((box) => box.clientHeight > 0.6 * innerHeight && box.scrollHeight <= box.clientHeight);
    await until(`the rows fit into ${height} pixels`, fits);
  }
});

test("a worker that is away for a moment keeps its bars", async (context) => {
  const { node, page } = await stillTasks(context);
  await node.play(10_000);
  node.tell((update) => (update.workers = { set: {}, gone: Object.keys(node.state.workers).map(Number) }));
  await caughtUp({ node, page });
  assert.match(await hintAt(page, 0.8, ROW_Y), /on node-0001, thread 1, from/);
});

test("the strip of a worker tells what it fetches", async (context) => {
  const { node, page } = await stillTasks(context);
  await node.play(10_000);
  await caughtUp({ node, page });
  assert.match(await hintAt(page, 0.8, STRIP_Y), /^node-0001 fetched [\d.]+ MiB per second/);
});

test("keys, the wheel and dragging move through time", async (context) => {
  const { node, page } = await stillTasks(context);
  await node.play(10_000);
  await caughtUp({ node, page });
  const canvas = page.locator(".timeline canvas");
  // The last 20 seconds are recorded. This point is 13 seconds old at first.
  const shows = (isKnown) => until(`the place is ${isKnown ? "known" : "too old"}`, async () => /^not recorded/.test(await hintAt(page, 0.6, ROW_Y)) !== isKnown);
  const press = async (...keys) => {
    for (const key of keys) await canvas.press(key);
  };
  await shows(true);
  await press("-", "-");
  await shows(false);
  await page.keyboard.down("Control");
  for (let turn = 0; turn < 5; turn++) await page.mouse.wheel(0, -100);
  await page.keyboard.up("Control");
  await shows(true);
  await press("ArrowLeft", "ArrowLeft", "ArrowLeft");
  await shows(false);
  await press("End");
  await shows(true);
  await hintAt(page, 0.2, ROW_Y);
  await page.mouse.down();
  await hintAt(page, 0.9, ROW_Y);
  await page.mouse.up();
  await shows(false);
  await page.getByRole("button", { name: "Follow" }).click();
  await shows(true);
});

test("all workers are shown again once there are too few for the field that finds them", async (context) => {
  const { node, page } = await stillTasks(context, 51);
  await page.getByRole("searchbox").fill("nobody");
  const height = () => page.locator(".timeline > div").evaluate((spacer) => spacer.offsetHeight);
  await until("no worker is shown", async () => (await height()) < 100);
  node.tell((update) => (update.workers = { set: {}, gone: Object.keys(node.state.workers).slice(0, 5).map(Number) }));
  await until("the workers are shown", async () => (await height()) > 500);
});

test("the page follows the system into the dark", async (context) => {
  const { page } = await open(context, "busy", { path: "tasks" });
  /** The red channel of the page's background, of its text, and of the names on the canvas. */
  const reds = () =>
    page.locator(".timeline canvas").evaluate((canvas) => {
      const { backgroundColor, color } = getComputedStyle(document.body);
      const { data } = canvas.getContext("2d").getImageData(0, 20, 60, 16);
      const ink = data.find((_, at) => at % 4 === 0 && data[at + 3] > 100);
      return [...[backgroundColor, color].map((text) => Number(/\d+/.exec(text)[0])), ink];
    });
  const lights = async () => (await reds()).map((red) => red && (red > 128 ? "light" : "dark")).join();
  await until("the text is dark", async () => (await lights()) === "light,dark,dark");
  await page.emulateMedia({ colorScheme: "dark" });
  await until("the text is light", async () => (await lights()) === "dark,light,light");
});

test("names and logs are text", async (context) => {
  const { page } = await open(context, "trouble");
  await page.getByRole("link", { name: "train <b>model</b>", exact: true }).waitFor();
  await show(page, "events");
  await page.getByRole("cell", { name: "<b>path</b>=/srv" }).waitFor();
});

test("a query that runs is shown with its stages, and its job with its usage", async (context) => {
  const { node, page } = await open(context, "empty", { speed: 0 });
  await page.locator(".status.live").waitFor();
  const query = "SELECT a :: int FROM <b>t</b>";
  const functions = { [`${query} :: 0 scan t`]: taskCounts({ memory: 4, succeeded: 4 }), [`${query} :: 1 sort`]: taskCounts({ processing: 2 }) };
  const job = { name: "sql", has_client: true, weight: 3, threads: 1.5, run_us: 4e6, is_detached: false, data_sets: [], counts: taskCounts({ memory: 4, succeeded: 4, processing: 2 }), functions };
  node.tell((update) => (update.jobs = { set: { 7: job }, gone: [] }));
  assert.equal(await page.locator(".queries > li").textContent(), `${query}1 of 2 stages done0 scan t4 of 41 sort0 of 2`);
  assert.match(await page.locator(".usage").textContent(), /^1.5 of \d+ threads, weight 3, 4 s of task time, job 7$/);
});

test("a job shows its waits for a store, and which calls ran natively, with failures first", async (context) => {
  const { node, page } = await open(context, "empty", { speed: 0 });
  await page.locator(".status.live").waitFor();
  const functions = { "mean_chunk (native)": taskCounts({ memory: 1, succeeded: 1, waiting: 2 }), smooth: taskCounts({ waiting: 1 }) };
  const job = { name: "maps", has_client: true, weight: 1, threads: 1, run_us: 0, is_detached: false, data_sets: [], counts: taskCounts({ memory: 1, succeeded: 1, waiting: 3 }), functions };
  node.tell((update) => (update.jobs = { set: { 7: job }, gone: [] }));
  await page.getByRole("link", { name: "maps" }).click();
  await page.getByText("30 of 40 calls ran natively").waitFor();
  assert.deepEqual(await page.locator("tbody tr").first().locator("td").allTextContents(), ["getter", "2", "failed", "OSError: <i>path</i>"]);
  await page.getByText("The job waits for its store").waitFor();
  assert.match(await page.locator(".traffic").textContent(), /^48 requests in flight, .*idle for 75/);
});

test("an old browser gets a sentence", async (context) => {
  const { page } = await open(context, "busy");
  await page.addInitScript(() => delete Array.prototype.toReversed);
  await page.reload();
  assert.match(await page.locator("#app").textContent(), /needs JavaScript and a browser from 2023/);
});

test("the page goes on when its node is back", async (context) => {
  const { page, node } = await open(context, "busy");
  await page.locator(".status.live").waitFor();
  await node.close();
  await page.getByRole("alert").waitFor();
  const again = await start("busy", { port: node.port });
  context.after(() => again.close());
  await page.locator(".status.live").waitFor();
  assert.equal(await page.getByRole("alert").count(), 0);
});

test("a link with the token opens the page, and the token leaves the address", async (context) => {
  const { page } = await newPage(context);
  const node = await start("empty", { token: "0123" });
  context.after(() => node.close());
  await page.goto(`http://127.0.0.1:${node.port}/#token=0123`);
  await page.locator(".status.live").waitFor();
  assert.doesNotMatch(page.url(), /token/);
});

test("a link may be pasted in place of the token", async (context) => {
  const { page, node } = await open(context, "empty", { token: "0123" });
  await page.getByRole("heading", { name: "asks for a token" }).waitFor();
  await page.getByLabel("Link or token").fill(`http://10.12.0.10:${node.port}/#token=0123`);
  await page.getByRole("button").click();
  assert.ok(await page.locator(".status.live").textContent());
});

test("a wrong token is told", async (context) => {
  const { page } = await open(context, "empty", { token: "0123" });
  await page.getByLabel("Link or token").fill("4567");
  await page.getByRole("button").click();
  assert.match(await page.getByRole("alert").textContent(), /wrong/);
});

for (const token of ["4567", "0123).", "0123…"]) {
  test(`a link with the wrong token ${token} says so, and the right link then opens the page`, async (context) => {
    const { page } = await newPage(context);
    const node = await start("empty", { token: "0123" });
    context.after(() => node.close());
    await page.goto(`http://127.0.0.1:${node.port}/#token=${token}`);
    assert.match(await page.getByRole("alert").textContent(), /token is wrong/);
    assert.doesNotMatch(page.url(), /token/);
    await page.goto(`http://127.0.0.1:${node.port}/#token=0123`);
    await page.locator(".status.live").waitFor();
  });
}

test("a wrong token in a link that is pasted into the address of the open page says so", async (context) => {
  const { page, node } = await open(context, "empty", { token: "0123" });
  await page.getByRole("heading", { name: "asks for a token" }).waitFor();
  await page.goto(`http://127.0.0.1:${node.port}/#token=4567`);
  assert.match(await page.getByRole("alert").textContent(), /token is wrong/);
});

test("the reason of a refusal is told", async (context) => {
  const { page } = await open(context, "empty");
  await page.route("**/api/**", (route) => route.fulfill({ status: 403, json: { error: "this is another name" } }));
  await page.reload();
  assert.match(await page.getByRole("alert").textContent(), /this is another name/);
});

async function openReport(context) {
  const folder = await mkdtemp(join(tmpdir(), "report-"));
  context.after(() => rm(folder, { recursive: true }));
  await writeFile(join(folder, "report.html"), await report());
  return openFile(context, join(folder, "report.html"));
}

test("a report shows what each worker did", async (context) => {
  const { page } = await openReport(context);
  assert.equal(await page.getByRole("row", { name: /<b>alpha<\/b>/ }).count(), 1);
});

test("a report shows each exchange, and marks skew", async (context) => {
  const { page } = await openReport(context);
  const row = page.getByRole("row", { name: "<i>merge</i>" });
  assert.match(await row.innerText(), /\(75%\).*\(25%\)/s);
  assert.match(await row.locator(".bad").innerText(), /16\.0 × median/);
});

test("a report has memory, transfers and events, and asks nobody", async (context) => {
  const { page, errors } = await openReport(context);
  const shown = { memory: /3(\.0+)? GiB of 4/, waiting: /beta<b>alpha<\/b>.*6(\.0+)? GiB/, events: /line 90412/ };
  for (const [path, text] of Object.entries(shown)) {
    await show(page, path);
    assert.match(await page.locator("main").textContent(), text);
  }
  assert.deepEqual(errors, []);
});

test("events are grouped, unless their error codes differ", async (context) => {
  const { node, page } = await open(context, "empty", { path: "events", speed: 0 });
  await page.locator(".status.live").waitFor();
  const apart = ["HTTP 403", "HTTP 503", "404 Client Error", "429 Client Error", "[Errno 2]", "[Errno 28]", "exit code 1", "exit code 137", "ORA-00942", "ORA-01017"];
  const alike = ["line 7 of part-12.csv", "line 1500 of part-404.csv"];
  const failure = (text, index) => ({ at_ms: node.state.at_ms, level: "error", text: `task load (7.${index}) on ${index % 2 ? "alpha" : "beta"} raised ${text}`, task: `7.${index}` });
  node.tell((update) => update.events.push(...[...apart, ...alike].map(failure)));
  await page.getByText("and 1 similar").click();
  await page.getByText(alike[0]).waitFor();
  assert.equal(await page.locator(".events .error").count(), apart.length + 1);
});

test("without a leader, the pages give no verdict and no estimate, and do not wait for their data", async (context) => {
  const { page } = await open(context, "leaderless");
  await page.locator(".status", { hasText: "no leader" }).waitFor();
  for (const path of ["", "waiting", "actors", "entities"]) {
    await show(page, path);
    assert.doesNotMatch(await page.locator("main .stale").innerText(), /All is well|left|Loading/, path);
  }
});

test("a request that fails is reported, and all is not well meanwhile", async (context) => {
  const { page } = await open(context, "empty");
  await page.getByText("All is well").waitFor();
  await page.route("**/client-computations", (route) => route.fulfill({ status: 503, json: { error: "the topic cannot be read" } }));
  await page.getByText("A part of this page is not up to date: the topic cannot be read.").waitFor();
  assert.equal(await page.getByText("All is well").count(), 0);
  await page.unrouteAll();
  await page.getByText("All is well").waitFor();
});

test("the calls of a profile are reached by keys", async (context) => {
  const { page } = await open(context, "busy", { path: "profile" });
  await page.getByRole("button", { name: "Start" }).click();
  await page.getByRole("button", { name: /^all tasks/ }).focus();
  for (const key of ["ArrowDown", "ArrowRight", "Enter", "ArrowDown"]) await page.keyboard.press(key);
  assert.match(await page.getByRole("status").textContent(), /^flights::without_gaps: /);
});
