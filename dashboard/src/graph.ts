// Layout and drawing of a job's task graph, with dependencies on the left and dependents on the right.

import type { Counts, Graph, TaskCounts } from "./api";
import { total } from "./counts";

/** The position of a node: its column, and its row in that column. */
export interface Place {
  column: number;
  row: number;
}

/** Puts each node one column after its last input, and near the rows of its inputs. */
export function arrange(graph: Graph): Place[] {
  const inputs: number[][] = graph.nodes.map(() => []);
  for (const [from, to] of graph.edges) if (from !== to) inputs[to]?.push(from);
  const places: Place[] = graph.nodes.map(() => ({ column: 0, row: 0 }));
  // A task's inputs come before it. Functions may depend on each other in a cycle, whose back edges are ignored.
  graph.nodes.forEach((_, at) => {
    places[at]!.column = Math.max(0, ...inputs[at]!.filter((input) => input < at).map((input) => places[input]!.column + 1));
  });
  const columns: number[][] = [];
  places.forEach(({ column }, at) => {
    columns[column] ??= [];
    columns[column].push(at);
  });
  const wish = (at: number) => {
    const rows = inputs[at]!.map((input) => places[input]!.row);
    return rows.length > 0 ? rows.reduce((sum, row) => sum + row, 0) / rows.length : at;
  };
  for (const column of columns) {
    const wishes = new Map((column ?? []).map((at) => [at, wish(at)]));
    column?.sort((one, other) => wishes.get(one)! - wishes.get(other)!);
    column?.forEach((at, row) => {
      places[at]!.row = row - (column.length - 1) / 2;
    });
  }
  return places;
}

/** The state of each task that a person should see. A released task has succeeded if one of its dependents has. */
export function taskStates(graph: Graph): string[] {
  const states = graph.nodes.map(({ counts }) => mainState(counts) ?? (counts.memory > 0 ? "done" : "released"));
  // A task's inputs come before it.
  for (const [input, task] of graph.edges.toSorted((one, other) => other[1] - one[1])) {
    if (states[task] === "done" && states[input] === "released") states[input] = "done";
  }
  return states;
}

/** The state of a function's tasks that a person should see first. */
export function functionState(counts: TaskCounts): string {
  if (counts.failed > 0) return "erred";
  return mainState({ ...counts, erred: 0 }) ?? (counts.succeeded === total(counts) ? "done" : "released");
}

function mainState(counts: Counts): string | undefined {
  const order = ["erred", "no_worker", "processing", "queued", "waiting"] as const;
  return order.find((state) => counts[state] > 0);
}

export interface Size {
  width: number;
  height: number;
  /** The distance between two columns, and between two rows. */
  step: [number, number];
  box: [number, number];
}

export function size(graph: Graph, places: Place[]): Size {
  const isSmall = graph.nodes.length <= 60;
  const box: [number, number] = isSmall ? [150, 34] : [8, 8];
  const step: [number, number] = isSmall ? [210, 46] : [40, 11];
  const columns = Math.max(0, ...places.map((place) => place.column)) + 1;
  const rows = Math.max(0, ...places.map((place) => place.row)) * 2 + 1;
  return { width: (columns - 1) * step[0] + box[0] + 4, height: (rows - 1) * step[1] + box[1] + 4, step, box };
}
