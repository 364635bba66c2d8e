// Tests the profiles of Python tasks in a browser, against a real node: `./check --nodes`.

import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

import { newPage, openFile, show, until } from "./browser.js";
import { PYTHON, startCluster } from "./cluster.js";

const PROGRAM = fileURLToPath(new URL("sorting.py", import.meta.url));
const TOLERANCE = 0.1;
const ATTEMPTS_MAX = 4;

/** Opens the Profile page of a new cluster, once this task of the program is running there. */
async function openProfileOf(context, task) {
  const cluster = await startCluster(["alpha", "beta"], ["--python", PYTHON]);
  context.after(() => cluster.stop());
  const [node] = cluster.nodes;
  const { page } = await newPage(context);
  await cluster.signIn(page, node);
  await page.goto(node.url);
  await show(page, "profile");
  const client = cluster.runPython(PROGRAM, node.addr, cluster.home, task);
  await until("the task has started", () => {
    assert.equal(client.child.exitCode, null, client.log);
    return existsSync(join(cluster.home, "started"));
  });
  return { page, client, home: cluster.home };
}

/** Takes a profile, and returns the name and the samples of each of the busiest functions. */
async function takeProfile(page, seconds) {
  await page.locator("select#seconds").selectOption(String(seconds));
  const start = page.getByRole("button", { name: "Start" });
  const rows = page.locator(".card", { hasText: "Busiest functions" }).locator("tbody tr");
  // On a starved machine, a node may miss the dashboard's timeout, as when it first loads its symbols.
  for (let attempt = 1; (await rows.count()) === 0; attempt++) {
    assert.ok(attempt <= ATTEMPTS_MAX, await page.locator("main").innerText());
    const [response] = await Promise.all([page.waitForResponse(/api\/v1\/profile/), start.click()]);
    await response.finished();
    await start.waitFor();
    if ((await rows.count()) === 0) console.log(await page.locator("main .notice").allInnerTexts());
  }
  const cells = await Promise.all((await rows.all()).map((row) => row.locator("td").allTextContents()));
  return cells.map(([name, , samples]) => ({ name, samples: Number(samples.replace(/\D/g, "")) }));
}

const total = (functions) => functions.reduce((sum, { samples }) => sum + samples, 0);

function assertShare(shown, measured) {
  assert.ok(Math.abs(shown - measured) <= TOLERANCE, `the page shows a share of ${shown}, but the task has measured ${measured}`);
}

test("a sort that holds the GIL has its share of the profile, on the dashboard and in the report", async (context) => {
  const { page, client, home } = await openProfileOf(context, "alternate");
  const functions = await takeProfile(page, 15);
  await writeFile(join(home, "end"), "");
  const [code] = await client.ended;
  assert.equal(code, 0, client.log);
  const measured = JSON.parse(client.out);

  const sorting = functions.filter(({ name }) => name.startsWith("sort_numbers "));
  assertShare(total(sorting) / total(functions), measured);
  assert.ok(sorting.some(({ name }) => name.endsWith("(holds the GIL)")), JSON.stringify(functions));

  const report = await openFile(context, join(home, "report.html"));
  const profile = report.page.getByRole("region", { name: "Profile" });
  const secondsOf = async (name) => Number(/: ([\d.]+) s/.exec(await profile.getByText(`${name}: `).innerText())[1]);
  const [sortingSeconds, countingSeconds] = [await secondsOf("sort_numbers"), await secondsOf("count_until")];
  assertShare(sortingSeconds / (sortingSeconds + countingSeconds), measured);
  assert.ok(await profile.isVisible());
  await show(report.page, "tasks");
  assert.ok(await profile.isHidden());
  assert.deepEqual(report.errors, []);
});

test("a process that never releases the GIL appears under its task's function", async (context) => {
  const { page } = await openProfileOf(context, "hold_gil");
  const functions = await takeProfile(page, 2);
  assert.deepEqual(functions, [{ name: "hold_gil (holds the GIL)", samples: 200 }]);
});
