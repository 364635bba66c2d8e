// Tests that the page's memory and rendering stay bounded with many workers and over a long time.

import assert from "node:assert/strict";
import { test } from "node:test";

import { open, until, used } from "./browser.js";

const MINUTE = 60_000;

test("twenty minutes take no more memory than ten", async (context) => {
  const { node, page } = await open(context, "large", { path: "tasks", speed: 0, workers: 10 });
  await page.locator(".timeline canvas").waitFor();
  const inspector = await page.context().newCDPSession(page);
  await inspector.send("Performance.enable");
  await node.play(10 * MINUTE);
  const early = await used(inspector);
  await node.play(10 * MINUTE);
  const late = await used(inspector);
  assert.ok(late.nbytes < 1.2 * early.nbytes && late.nodes < 1.2 * early.nodes, `${JSON.stringify(early)} became ${JSON.stringify(late)}`);
});

for (const [path, row] of [["memory", ".memory li"], ["nodes", "tbody tr"]]) {
  test(`of a thousand workers, the page "${path}" draws those on the screen`, async (context) => {
    const { page } = await open(context, "large", { path });
    await page.locator(row).first().waitFor();
    assert.ok((await page.locator(row).count()) < 50);
  });

  test(`keys scroll through a thousand workers on the page "${path}"`, async (context) => {
    const { page } = await open(context, "large", { path, speed: 0 });
    const box = page.getByRole("region", { name: /^1,000 / });
    const first = await page.locator(row).first().textContent();
    await box.press("End");
    await until("other rows are drawn", async () => !(await page.locator(row).allTextContents()).includes(first));
  });

  test(`the last of a thousand workers is found on the page "${path}"`, async (context) => {
    const { page } = await open(context, "large", { path });
    await page.getByRole("searchbox").fill("node-1000");
    await page.getByText("node-1000", { exact: true }).waitFor();
    assert.equal(await page.locator(row).count(), 1);
  });
}
