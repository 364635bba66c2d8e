// Tests the Entities page with the service in starling/tests/dashboard/entities.rs: `./check --nodes`.

import assert from "node:assert/strict";
import { test } from "node:test";

import { until } from "./browser.js";
import { startCluster } from "./cluster.js";

test("a service's entities, its dead letter and the lag of its change feed are shown", async (context) => {
  const cluster = await startCluster(["alpha"]);
  context.after(() => cluster.stop());
  const [node] = cluster.nodes;
  const { page, errors } = await cluster.open(context, node, "entities");
  await page.getByText("No node hosts entities.").waitFor();

  const service = cluster.runExample("dashboard_entities", node.addr);
  const shows = (pattern) =>
    until(`the page shows ${pattern}`, async () => {
      assert.equal(service.child.exitCode, null, service.log);
      return pattern.test(await page.locator("main").innerText());
    });
  // The version, the shards, the active entities, their size, and the handled, failed and stuck messages.
  await shows(/order\s+shop\s+1\s+256\s+3\s+\d+ B\s+3\s+0\s+0/);
  await shows(/payment\s+shop\s+1\s+256\s/);
  await shows(/1 message is set aside.*0 undelivered posts/s);
  await shows(/Change feeds.*report\s+order\s+3/s);
  service.child.stdin.write("\n");
  await shows(/Change feeds.*report\s+order\s+0/s);
  assert.deepEqual(errors, []);
});
