// Tests that the mock's responses conform to crates/observe/openapi.json, as real ones do.

import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";

import { start } from "../mock/server.js";

const api = JSON.parse(await readFile(new URL("../../crates/observe/openapi.json", import.meta.url), "utf8"));

function kindOf(value) {
  if (value === null) return "null";
  if (Array.isArray(value)) return "array";
  return Number.isInteger(value) ? "integer" : typeof value;
}

/** The differences between a value and its schema. */
function differences(schema, value, at = "") {
  if (schema.$ref) return differences(api.components.schemas[schema.$ref.split("/").at(-1)], value, at);
  const kind = kindOf(value);
  const types = [schema.type].flat();
  if (!types.includes(kind) && !(kind === "integer" && types.includes("number"))) return [`${at} is of the type ${kind}`];
  if (schema.enum && !schema.enum.includes(value)) return [`${at} is ${value}`];
  if (kind === "array") return value.flatMap((item) => differences(schema.items, item, `${at}[]`));
  if (kind !== "object") return [];
  const missing = (schema.required ?? []).filter((name) => !(name in value)).map((name) => `${at}.${name} is missing`);
  const inFields = Object.entries(value).flatMap(([name, field]) => {
    const known = schema.properties?.[name] ?? schema.additionalProperties;
    return known ? differences(known, field, `${at}.${name}`) : [`${at}.${name} is not in the document`];
  });
  return [...missing, ...inFields];
}

for (const scenario of ["empty", "busy", "trouble"]) {
  test(`the answers of the cluster "${scenario}" are those of the document`, async (context) => {
    const node = await start(scenario);
    context.after(() => node.close());
    const found = [];
    for (const [path, { get }] of Object.entries(api.paths)) {
      const schema = get?.responses[200].content["application/json"]?.schema;
      if (!schema) continue;
      const place = path.replace("{task}", "1576326952.12").replace("{job}", "1576326952");
      const response = await fetch(`http://127.0.0.1:${node.port}${place}${path.endsWith("/tasks") ? "?state=erred" : ""}`);
      found.push(...differences(schema, await response.json(), path));
    }
    assert.deepEqual(found, []);
  });
}
