// Browser tests of the computations on the first page, against mock nodes.

import assert from "node:assert/strict";
import { test } from "node:test";

import { open, until } from "./browser.js";

function rowOf(page, name) {
  return page.locator(".computations > li", { hasText: name });
}

test("a running computation has its line, a bar that advances, and its functions", async (context) => {
  const { page, errors } = await open(context, "notebook");
  const row = rowOf(page, "In[9]:2");
  assert.match(await row.innerText(), /running for .*, about .* left, \d+ of 400 tasks done.*destripe\s+\d+ of 399 tasks, .*mean_agg\s+0 of 1 task$/s);
  const width = async () => (await row.locator("> .progress .succeeded").boundingBox()).width;
  const first = await width();
  await until("the bar has grown", async () => (await width()) > first);
  assert.deepEqual(errors, []);
});

test("the job of a running computation does not draw it again", async (context) => {
  const { page } = await open(context, "notebook");
  const job = page.locator(".jobs > li", { hasText: "runs 1 computation above" });
  await job.waitFor();
  assert.equal(await job.locator(".progress").count(), 0);
});

test("a failed computation is red, and its traceback stays text", async (context) => {
  const { page } = await open(context, "notebook");
  const row = rowOf(page, "<b>analysis</b>.py:12");
  assert.match(await row.locator("pre").innerText(), /line 12, in <module>\n {2}File "sensors.py", line 31, in calibrate\nValueError: <img src=x> is no gain\nRaised in calibrate, on block .*, from <img src=y>.nc$/);
  assert.match(await row.locator("pre").innerText(), /^Traceback.*line 29, in calibrate\nKeyError: '<i>gain<\/i>'\n\nThe above exception led to/s);
  assert.equal(await row.evaluate((row) => getComputedStyle(row).borderLeftColor), "rgb(198, 47, 29)");
  assert.equal(await page.locator("main img").count(), 0);
});

test("all is well only once a failure is old, and its row stays", async (context) => {
  const { page, node } = await open(context, "notebook", { speed: 0 });
  await rowOf(page, "ValueError").waitFor();
  assert.match(await page.locator(".notice").innerText(), /^The computation at <b>analysis<\/b>.py:12 failed with ValueError at [\d:]+\.$/);
  node.state.at_ms += 5 * 60_000;
  node.tell();
  await page.getByText("All is well. 1 computation is running.").waitFor();
  assert.equal(await page.locator(".computations > .failed").count(), 1);
});

test("a failed task outside computations is a concern too", async (context) => {
  const { page, node } = await open(context, "empty", { speed: 0 });
  await page.getByText("All is well").waitFor();
  node.tell((update) => update.events.push({ at_ms: update.at_ms, level: "error", text: "no such file", task: "7.12" }));
  await page.getByText("A task failed at").waitFor();
  assert.equal(await page.getByText("All is well").count(), 0);
});

test("earlier computations and their functions are a click away", async (context) => {
  const { page } = await open(context, "notebook");
  const row = rowOf(page, "In[7]:1");
  assert.match(await row.innerText(), /finished in 3.2 s, 41 tasks\s+destripe 22 s, mean_agg 4 ms$/);
  await row.locator("summary").click();
  await page.getByRole("button", { name: "Show 3 more" }).click();
  assert.match(await rowOf(page, "nightly.py:40").innerText(), /no report from its client since [\d:]+, at least 12 of 41 tasks done/);
  assert.match(await row.innerText(), /destripe\s+40 tasks, 22 s/);
});
