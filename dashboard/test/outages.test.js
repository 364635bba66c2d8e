// Tests the pages while real nodes are frozen, cut off, stopped and elected: `./check --nodes`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect, createServer } from "node:net";
import { test } from "node:test";

import { show } from "./browser.js";
import { PYTHON, startCluster } from "./cluster.js";
import { startConsole } from "./console.js";

/** Checks that no page presents its data as current. */
async function assertStale(page) {
  await page.locator(".status.lost").waitFor();
  for (const path of ["", "waiting", "actors", "entities", "nodes"]) {
    await show(page, path);
    assert.match(await page.getByRole("alert").innerText(), /alpha has not answered since/);
    const content = page.locator("main .stale");
    assert.doesNotMatch(await content.innerText(), /All is well|is running|running for|about .* left|No task waits|voters? (is|are) up|Loading/, path);
    assert.ok(Number(await content.evaluate((element) => getComputedStyle(element).opacity)) < 1);
  }
  await show(page, "");
}

async function assertLive(page) {
  await page.locator(".status.live").waitFor();
  await page.getByText("All is well").waitFor();
  assert.equal(await page.locator("main .stale").count(), 0);
}

test("a frozen scheduler does not look live, and neither does a stopped one", async (context) => {
  const cluster = await startCluster(["alpha"], ["--python", PYTHON]);
  context.after(() => cluster.stop());
  const [node] = cluster.nodes;
  await startConsole(context, cluster, "long")("futures = client.map(pause, range(10_000))");
  const { page } = await cluster.open(context, node);
  await page.getByText("All is well. 1 computation is running.").waitFor();
  await page.getByText(/about .* left/).waitFor();

  node.child.kill("SIGSTOP");
  await assertStale(page);
  node.child.kill("SIGCONT");
  await assertLive(page);
  node.child.kill("SIGTERM");
  await assertStale(page);
});

/** A TCP proxy to a node. While it is cut, it passes nothing and closes nothing, and its connections do not recover. */
async function startProxy(context, node) {
  const sockets = new Set();
  let isCut = false;
  const track = (socket) => {
    sockets.add(socket);
    return socket.on("error", () => socket.destroy());
  };
  const server = createServer((socket) => {
    track(socket);
    if (!isCut) socket.pipe(track(connect(new URL(node.url).port, "127.0.0.1"))).pipe(socket);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => {
    server.close();
    for (const socket of sockets) socket.destroy();
  });
  const cut = () => {
    isCut = true;
    for (const socket of sockets) socket.unpipe();
  };
  return { url: `http://127.0.0.1:${server.address().port}`, cut, restore: () => (isCut = false) };
}

test("a cut network does not look live, and the page recovers by itself", async (context) => {
  const cluster = await startCluster(["alpha"]);
  context.after(() => cluster.stop());
  const proxy = await startProxy(context, cluster.nodes[0]);
  const { page } = await cluster.open(context, proxy);
  await assertLive(page);
  proxy.cut();
  await assertStale(page);
  proxy.restore();
  await assertLive(page);
});

test("an election is shown, and so is a cluster that cannot elect", async (context) => {
  const cluster = await startCluster(["alpha", "beta", "gamma"]);
  context.after(() => cluster.stop());
  const leader = await cluster.leaderOnceAllVote();
  const [node, third] = cluster.nodes.filter((node) => node !== leader);
  const { page } = await cluster.open(context, node, "nodes");
  const verdict = page.locator(".notice.good");
  await verdict.getByText("3 of 3 voters are up").waitFor();
  const termOf = async () => Number(/in term (\d+)/.exec(await verdict.innerText())[1]);
  const firstTerm = await termOf();

  third.child.kill("SIGSTOP");
  leader.child.kill("SIGKILL");
  await page.getByText("There is no leader.").waitFor();
  await page.locator(".status", { hasText: "no leader" }).waitFor();
  await show(page, "entities");
  await page.locator("main .stale").getByText("There is no data").waitFor();

  third.child.kill("SIGCONT");
  await show(page, "nodes");
  await verdict.getByText(new RegExp(`^(${node.name}|${third.name}) leads, in term \\d+. 2 of 3 voters are up`)).waitFor();
  await page.locator(".status.live").waitFor();
  assert.ok((await termOf()) > firstTerm);
  await page.getByRole("row", { name: new RegExp(`^${leader.name} down`) }).waitFor();
  await show(page, "events");
  for (const event of [`(${node.name}|${third.name}) leads, in term`, "there is no leader", `node ${leader.name} is down`]) {
    await page.getByText(new RegExp(`^${event}`)).first().waitFor();
  }
});
