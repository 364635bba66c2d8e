// Tests the first page in a browser while a Python program computes on three real nodes: `./check --nodes`.

import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";

import { until } from "./browser.js";
import { PYTHON, startCluster } from "./cluster.js";

const NAMES = ["alpha", "beta", "gamma"];
const ANALYSIS = fileURLToPath(new URL("analysis.py", import.meta.url));

test("a computation is watched across a failover, and a failed one outlasts its client", async (context) => {
  const cluster = await startCluster(NAMES, ["--python", PYTHON]);
  context.after(() => cluster.stop());
  const leader = await cluster.leaderOnceAllVote();
  const node = cluster.nodes.find((node) => node !== leader);
  const { page } = await cluster.open(context, node);
  await page.getByText("All is well").waitFor();

  const gate = join(cluster.home, "gate");
  const client = cluster.runPython(ANALYSIS, node.addr, gate);
  const first = page.locator(".computations > li", { hasText: "analysis.py:24" });
  const shows = (pattern) =>
    until(`the first computation shows ${pattern}`, async () => {
      assert.ok(!client.child.exitCode, client.log);
      return pattern.test((await first.allInnerTexts()).join());
    });
  await shows(/running for .*, [1-9]\d* of \d+ tasks done.*measure/s);

  leader.child.kill("SIGKILL");
  await shows(/running for .*, at least [1-9]\d* of \d+ tasks done/);
  await writeFile(gate, "");
  await shows(/finished in .*measure/s);
  const [code] = await client.ended;
  assert.deepEqual([code, client.out], [0, "66 True\n"], client.log);

  await page.reload();
  const traceback = await page.locator(".computations > .failed", { hasText: "analysis.py:26" }).locator("pre").innerText();
  assert.match(traceback, /analysis.py", line 19, in calibrate\nValueError: <b>66<\/b> is not in https:\/\/.*example.org\/gains/);
  await page.getByText("The computation at analysis.py:26 failed with ValueError").waitFor();
  await page.getByRole("heading", { name: "Last failures" }).waitFor();
  assert.doesNotMatch(await page.locator("main").innerText(), /ada:|hunter2|raise ValueError/);
});
