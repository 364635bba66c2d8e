// Opens pages in a browser, for all tests of a file.
//
// The browser is the one in CHROMIUM, or `chromium` on the path.

import { execFileSync } from "node:child_process";
import { after, before } from "node:test";
import { setTimeout } from "node:timers/promises";
import { chromium } from "playwright-core";

import { start } from "../mock/server.js";

// A machine may be busy with other tests.
const PATIENCE_MS = 60_000;

let browser;

before(async () => {
  const executablePath = process.env.CHROMIUM ?? execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
  const args = ["--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"];
  browser = await chromium.launch({ executablePath, args, timeout: PATIENCE_MS });
});

after(() => browser?.close());

/** A page that closes with the test, and its collected errors. `settings` are browser context options. */
export async function newPage(context, { width = 1_280, ...settings } = {}) {
  const session = await browser.newContext({ viewport: { width, height: 800 }, ...settings });
  context.after(() => session.close());
  session.setDefaultTimeout(PATIENCE_MS);
  const page = await session.newPage();
  const errors = [];
  page.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  page.on("pageerror", (error) => errors.push(error.message));
  return { page, errors };
}

/** Starts a mock node, and opens one of its pages. Both close with the test. */
export async function open(context, scenario, { path = "", width, ...options } = {}) {
  const { page, errors } = await newPage(context, { width });
  const node = await start(scenario, options);
  context.after(() => node.close());
  await page.goto(`http://127.0.0.1:${node.port}/#/${path}`);
  return { node, page, errors };
}

/** Opens a file in a page that closes with the test. */
export async function openFile(context, path) {
  const { page, errors } = await newPage(context);
  await page.goto(`file://${path}`);
  return { page, errors };
}

/** Goes to a page, and waits for its content. */
export async function show(page, path) {
  await page.evaluate((path) => (location.hash = `#/${path}`), path);
  // The links change together with the content. The page of a job has none.
  await page.locator(path.startsWith("job/") ? "nav:not(:has([aria-current]))" : `nav [aria-current][href="#/${path}"]`).waitFor();
  await page.locator("main .card, main table, main .notice, main .timeline").first().waitFor();
}

/** Polls until the result is truthy, and returns it. */
export async function until(what, ask) {
  for (const end = Date.now() + PATIENCE_MS; Date.now() < end; await setTimeout(50)) {
    const answer = await ask();
    if (answer) return answer;
  }
  throw new Error(`waited in vain until ${what}`);
}

/** The task stream's tooltip at a point, given as a fraction of the width and a distance from the top. */
export async function hintAt(page, part, y) {
  const box = await page.locator(".timeline canvas").boundingBox();
  await page.mouse.move(box.x + part * box.width, box.y + y, { steps: 2 });
  return page.locator(".hint").textContent();
}

/** The page's memory after garbage collection, and its DOM nodes, including detached ones. */
export async function used(inspector) {
  await inspector.send("HeapProfiler.collectGarbage");
  const { usedSize, backingStorageSize } = await inspector.send("Runtime.getHeapUsage");
  const { metrics } = await inspector.send("Performance.getMetrics");
  return { nbytes: usedSize + backingStorageSize, nodes: metrics.find(({ name }) => name === "Nodes").value };
}
