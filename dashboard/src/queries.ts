// Finds the SQL queries among the functions of jobs. The tasks of a stage have the label `QUERY :: NUMBER STEPS`.

import type { Job, TaskCounts } from "./api";

export interface Query {
  job: string;
  /** The beginning of the query. */
  text: string;
  /** The stages in their order. */
  stages: { name: string; counts: TaskCounts }[];
  /** The tasks of all stages. */
  counts: TaskCounts;
}

const STAGE = /^(.+) :: (\d+ .*)$/;

/** The query of which a function is a stage, if it is one. */
export function queryOf(name: string): string | undefined {
  return STAGE.exec(name)?.[1];
}

export function queriesOf(id: string, job: Job): Query[] {
  const queries = new Map<string, Query>();
  for (const [label, counts] of Object.entries(job.functions)) {
    const [, text, name] = STAGE.exec(label) ?? [];
    if (!text || !name) continue;
    const query = queries.get(text);
    if (!query) {
      queries.set(text, { job: id, text, stages: [{ name, counts }], counts: { ...counts } });
      continue;
    }
    query.stages.push({ name, counts });
    for (const state of Object.keys(counts) as (keyof TaskCounts)[]) query.counts[state] += counts[state];
  }
  return [...queries.values()];
}
