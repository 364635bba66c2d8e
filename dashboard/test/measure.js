// Benchmarks the task stream with 1,000 mock workers: `npm run measure`. Prints the page's memory use over an hour of
// simulated time, and the frame rate before and after that hour.

import { cpus, loadavg } from "node:os";
import { test } from "node:test";

import { open, used } from "./browser.js";

const MINUTE = 60_000;
const FRAMES_MS = 10_000;

/** Counts the page's frames while the cluster's clock runs in real time. */
async function frames(node, page, inspector) {
  const busy = async () => (await inspector.send("Performance.getMetrics")).metrics.find(({ name }) => name === "ThreadTime").value;
  const timer = setInterval(node.tell, 500);
  const before = await busy();
  const count = await page.evaluate(async (ms) => {
    let count = 0;
    for (const end = performance.now() + ms; performance.now() < end; count++) await new Promise(requestAnimationFrame);
    return count;
  }, FRAMES_MS);
  clearInterval(timer);
  const part = (((await busy()) - before) * 1_000) / FRAMES_MS;
  return `${(count * 1_000) / FRAMES_MS} frames a second, the page's thread ${Math.round(100 * part)} % busy, load ${loadavg()[0]} on ${cpus().length} cores`;
}

test("1,000 workers for an hour", async (context) => {
  const { node, page } = await open(context, "large", { path: "tasks", speed: 0 });
  const inspector = await page.context().newCDPSession(page);
  await inspector.send("Performance.enable");
  await node.play(MINUTE);
  console.log(await frames(node, page, inspector));
  for (let minutes = 10; minutes <= 60; minutes += 10) {
    await node.play(10 * MINUTE);
    const { nbytes, nodes } = await used(inspector);
    console.log(`after ${minutes} minutes: ${(nbytes / 1e6).toFixed(1)} MB, ${nodes} elements`);
  }
  console.log(await frames(node, page, inspector));
});
