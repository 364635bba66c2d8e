// What Python clients report about their work: where the steps of data frames ran, and what a run has resumed.

import type { Computation, ResumedRun } from "./api";
import { count, things, time } from "./format";
import { Card, useAnswer } from "./parts";

/** The polling interval. */
const SUMMARIES_MS = 2_000;
const COMPUTATIONS_SHOWN = 20;
const RUNS_SHOWN = 5;

export function DataFrames() {
  const all = useAnswer<Computation[]>("api/v1/computations", SUMMARIES_MS) ?? [];
  if (all.length === 0) return null;
  return (
    <Card title="Data frames" note="where their steps ran, latest first">
      <div class="scroll">
        <table>
          <thead>
            <tr>
              <th>Time</th>
              <th>Computation</th>
              <th class="number">Steps on the engine</th>
              <th>Why steps ran in Python</th>
            </tr>
          </thead>
          <tbody>
            {all.slice(0, COMPUTATIONS_SHOWN).map(({ at_ms, name, steps, engine_steps, reason }, at) => (
              <tr key={at}>
                <td>{time(at_ms)}</td>
                <td>
                  <code>{name}</code>
                </td>
                <td class="number">
                  {count(engine_steps)} of {count(steps)}
                </td>
                <td>{reason}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </Card>
  );
}

export function ResumedRuns() {
  const all = useAnswer<ResumedRun[]>("api/v1/resumed-runs", SUMMARIES_MS) ?? [];
  if (all.length === 0) return null;
  return (
    <Card title="Resumable runs" note="latest first">
      <ul class="plain resumed">
        {all.slice(0, RUNS_SHOWN).map(({ run, at_ms, journal, tasks, resumed_tasks, notes }) => (
          <li key={run}>
            <div class="row">
              <code>{journal}</code>
              <span class="quiet">
                resumed {count(resumed_tasks)} of {things(tasks, "task")}, as of {time(at_ms)}
              </span>
            </div>
            {notes.map((note) => (
              <div key={note} class="row quiet">
                {note}
              </div>
            ))}
          </li>
        ))}
      </ul>
    </Card>
  );
}
