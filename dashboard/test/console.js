// A Python client that executes a test's statements one by one, as a user's session does.

import assert from "node:assert/strict";
import { fileURLToPath } from "node:url";

import { until } from "./browser.js";

const CONSOLE = fileURLToPath(new URL("console.py", import.meta.url));

/** Connects a client that ends with the test. Returns a function that executes code, and gives what it has printed. */
export function startConsole(context, cluster, name) {
  const running = cluster.runPython(CONSOLE, cluster.nodes[0].addr, name);
  context.after(() => {
    running.child.kill("SIGKILL");
    return running.ended;
  });
  return async (code) => {
    running.out = "";
    running.child.stdin.write(`${JSON.stringify(code)}\n`);
    await until(`Python has executed ${code}`, () => {
      assert.equal(running.child.exitCode, null, running.log);
      return running.out.endsWith("EXECUTED\n");
    });
    return running.out.replace(/EXECUTED\n$/, "").trim();
  };
}
