// Runs the Python examples of the two guides below, and takes a dashboard screenshot wherever a picture follows one.
//
// Usage: node docs/site/pictures.mjs [PAGE...]. It needs `npm ci` in dashboard/, `chromium`, and a `python` with Starling and Dask.

import { execFileSync, spawn } from "node:child_process";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";

const { chromium } = createRequire(new URL("../../dashboard/", import.meta.url))("playwright-core");
const DOCS = fileURLToPath(new URL("../", import.meta.url));
const GUIDES = process.argv.length > 2 ? process.argv.slice(2) : ["slow-jobs.md", "out-of-memory.md"];

// Executes each line of its input, a JSON string of code, and answers with DONE.
const DRIVER = `
import json, sys
for line in sys.stdin:
    exec(compile(json.loads(line), "example.py", "exec"))
    print("DONE", flush=True)`;

// Starts all task processes, so that their start and their imports are not in the picture.
const WARM_UP = 'client.run(exec, "import pandas")';

/** Each picture's dashboard page, its height, how it waits for the right moment, and code to run beforehand. */
const PICTURES = {
  "slow-idle.png": ["tasks", 520, showAllTasks, WARM_UP],
  "slow-skew.png": ["tasks", 520, showAllTasks, WARM_UP],
  "slow-profile.png": ["profile", 528, takeProfile, WARM_UP],
  "memory-outputs.png": ["memory", 695, reloadWhenFinished],
  "memory-tasks.png": ["memory", 586, (page) => page.getByText(/Most memory of .*,.* is not outputs/).waitFor()],
};

async function showAllTasks(page, finished) {
  await finished;
  await page.waitForTimeout(1_000);
  await page.getByRole("button", { name: "All", exact: true }).click();
}

async function takeProfile(page) {
  await page.getByRole("button", { name: "Start" }).click();
  await page.getByRole("button", { name: /parse_dates/ }).first().waitFor();
}

async function reloadWhenFinished(page, finished) {
  await finished;
  await page.waitForTimeout(2_000);
  await page.reload();
  await page.getByText("Largest single outputs").waitFor();
}

/** Starts an interpreter. `run` executes code there, and returns the lines that it prints. */
function startPython() {
  const child = spawn("python", ["-c", DRIVER], { stdio: ["pipe", "pipe", "inherit"] });
  const lines = createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  async function run(code) {
    child.stdin.write(`${JSON.stringify(code)}\n`);
    const printed = [];
    for (let line = await lines.next(); line.value !== "DONE"; line = await lines.next()) {
      if (line.done) throw new Error(`this example failed:\n${code}`);
      console.log(line.value);
      printed.push(line.value);
    }
    return printed;
  }
  return { run, stop: () => child.stdin.end() };
}

async function illustrate(browser, guide) {
  const blocks = readFileSync(DOCS + guide, "utf8").matchAll(/```python\n([^`]*)```\s*(?:!\[.*\]\((.*)\))?/g);
  const [[, setup], ...examples] = blocks;
  for (const [index, [, code, picture]] of examples.entries()) {
    // Each picture gets a new cluster, so that it shows no earlier tasks.
    if (!picture) continue;
    const python = startPython();
    const [link] = await python.run(setup);
    const [path, height, waitForMoment, preparation = ""] = PICTURES[picture];
    await python.run(preparation);
    const page = await browser.newPage({ viewport: { width: 1_000, height } });
    page.setDefaultTimeout(120_000);
    await page.goto(link);
    await page.locator(".status.live").waitFor();
    await page.locator(`nav [href="#/${path}"]`).click();
    const finished = python.run(code);
    await waitForMoment(page, finished);
    await page.screenshot({ path: DOCS + picture });
    await page.close();
    await finished;
    for (const [, next, nextPicture] of examples.slice(index + 1)) {
      if (nextPicture) break;
      await python.run(next);
    }
    await python.run("client.close()");
    python.stop();
  }
}

const executablePath = process.env.CHROMIUM ?? execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
const browser = await chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-background-networking"] });
try {
  for (const guide of GUIDES) await illustrate(browser, guide);
} finally {
  await browser.close();
}
