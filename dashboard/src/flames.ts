// Builds the call tree of a flame graph from the stacks of a profile.

import type { Profile } from "./api";

/** A node of the call tree, with its inclusive sample count. */
export interface Frame {
  name: string;
  parent?: Frame;
  /** The callees, the most frequent first. */
  calls: Frame[];
  samples: number;
  /** The self samples, excluding callees. */
  own: number;
  /** The offset within the parent, in samples. */
  from: number;
  depth: number;
  /** The number of the task's function, which gives the colour. */
  group: number;
}

const frame = (name: string, parent?: Frame): Frame => ({ name, parent, calls: [], samples: 0, own: 0, from: 0, depth: parent ? parent.depth + 1 : 0, group: 0 });

/** The tree of a profile. Its root stands for all tasks, and the root's calls are the functions of tasks. */
export function tree(profile: Profile): Frame {
  const root = frame("all tasks");
  for (const { function: task, frames, samples } of profile.stacks) {
    let at = root;
    at.samples += samples;
    for (const name of [task, ...frames]) {
      let next = at.calls.find((call) => call.name === name);
      if (!next) {
        next = frame(name, at);
        at.calls.push(next);
      }
      next.samples += samples;
      at = next;
    }
    at.own += samples;
  }
  const open = [root];
  for (let at = open.pop(); at; at = open.pop()) {
    at.calls.sort((one, other) => other.samples - one.samples);
    let from = at.from;
    at.calls.forEach((call, number) => {
      call.from = from;
      call.group = at === root ? number : at!.group;
      from += call.samples;
      open.push(call);
    });
  }
  return root;
}

/** The end of a function's path, without its type parameters. */
export function label(name: string): string {
  let short = name;
  while (/<[^<>]*>/.test(short)) short = short.replace(/<[^<>]*>/g, "");
  return short.split("::").filter(Boolean).slice(-2).join("::") || name;
}

/** The frames to draw when zoomed to `focus`: its callers, itself, and its callees that are wide enough. */
export function visible(focus: Frame, partMin: number): Frame[] {
  const found: Frame[] = [];
  for (let caller = focus.parent; caller; caller = caller.parent) found.unshift(caller);
  const open = [focus];
  for (let at = open.shift(); at; at = open.shift()) {
    found.push(at);
    open.push(...at.calls.filter((call) => call.samples >= partMin * focus.samples));
  }
  return found;
}

/** The frame that a navigation key moves to. */
export function step(from: Frame, key: string): Frame | undefined {
  const row = from.parent?.calls ?? [];
  const at = row.indexOf(from);
  switch (key) {
    case "ArrowUp":
      return from.parent;
    case "ArrowDown":
      return from.calls[0];
    case "ArrowLeft":
      return row[at - 1];
    case "ArrowRight":
      return row[at + 1];
    default:
      return undefined;
  }
}

/** The functions with the most self samples, over all call sites. */
export function busiest(root: Frame): { name: string; own: number }[] {
  const sums = new Map<string, number>();
  const open = [root];
  for (let at = open.pop(); at; at = open.pop()) {
    if (at.own > 0) sums.set(at.name, (sums.get(at.name) ?? 0) + at.own);
    open.push(...at.calls);
  }
  return [...sums].map(([name, own]) => ({ name, own })).sort((one, other) => other.own - one.own);
}
