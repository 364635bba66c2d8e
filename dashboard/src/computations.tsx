// The running and recent computations of Python clients. Their strings are a user's text, and never become markup or links.

import { useState } from "preact/hooks";

import type { ClientComputation, ErrorSummary, FunctionTime } from "./api";
import { count, duration, things, time } from "./format";
import { isCurrent, model } from "./model";
import { Card, useAnswer } from "./parts";

const COMPUTATIONS_PATH = "api/v1/client-computations";
/** The polling interval. Clients report as often. */
const COMPUTATIONS_MS = 2_000;
/** The number of running computations, of failed ones and of the others that are shown without a click. */
const SHOWN_OF_EACH_GROUP = 4;
/** The number of functions in the one line of an ended computation. */
const FUNCTIONS_NAMED = 3;

export function useComputations(): ClientComputation[] | undefined {
  return useAnswer<ClientComputation[]>(COMPUTATIONS_PATH, COMPUTATIONS_MS);
}

export function isRunning({ outcome, is_stale }: ClientComputation): boolean {
  return outcome === "running" && !is_stale;
}

export function Computations({ all }: { all: ClientComputation[] }) {
  const [showsAll, setShowsAll] = useState(false);
  if (all.length === 0) return null;
  const running = all.filter(isRunning);
  const recent = all.filter((computation) => !isRunning(computation)).sort((one, other) => other.at_ms - one.at_ms);
  const failed = recent.filter(({ outcome }) => outcome === "failed");
  const others = recent.filter(({ outcome }) => outcome !== "failed");
  const first = new Set([running, failed, others].flatMap((group) => group.slice(0, SHOWN_OF_EACH_GROUP)));
  const shown = [...running, ...recent].filter((computation) => showsAll || first.has(computation));
  return (
    <Card title="Computations" note="those that take over 1 s or fail, latest first">
      <ul class="computations">
        {shown.map((computation) => (
          <ComputationRow key={`${computation.client} ${computation.number}`} computation={computation} />
        ))}
      </ul>
      {all.length > first.size && (
        <button type="button" onClick={() => setShowsAll(!showsAll)}>
          {showsAll ? "Show fewer" : `Show ${count(all.length - first.size)} more`}
        </button>
      )}
    </Card>
  );
}

function ComputationRow({ computation }: { computation: ClientComputation }) {
  const { name, kind, started_ms, outcome, tasks, finished_tasks, functions, error } = computation;
  // The counts of a finished computation may have a gap, which is no reason for a gap in its bars.
  const isComplete = outcome === "finished";
  return (
    <li class={styleOf(computation)}>
      <div class="row">
        <span>
          <b>{name}</b> <span class="quiet">{kind}, started at {time(started_ms)}</span>
        </span>
        <span class={outcome === "failed" ? "bad" : "quiet"}>
          {describeState(computation)}
          {tasks !== null && `, ${describeTasks(computation, tasks)}`}
        </span>
      </div>
      {tasks !== null && <Bar tasks={tasks} finished={isComplete ? tasks : (finished_tasks ?? 0)} />}
      {functions.length > 0 && (
        <details open={isRunning(computation)}>
          <summary>{isRunning(computation) ? "Time by function" : describeCostliest(functions)}</summary>
          <Functions all={functions} isComplete={isComplete} />
        </details>
      )}
      {error && (
        <pre>
          <Traceback error={error} />
        </pre>
      )}
    </li>
  );
}

function styleOf(computation: ClientComputation): string {
  if (isRunning(computation)) return "running";
  return ["finished", "failed"].includes(computation.outcome) ? computation.outcome : "stopped";
}

function describeState({ at_ms, is_stale, outcome, seconds, seconds_left }: ClientComputation): string {
  if (is_stale) return `no report from its client since ${time(at_ms)}`;
  if (outcome === "finished") return `finished in ${formatSeconds(seconds)}`;
  if (outcome !== "running") return `${outcome} after ${formatSeconds(seconds)}`;
  if (!isCurrent() || model.failedPolls.has(COMPUTATIONS_PATH)) return `was running at ${time(at_ms)}`;
  const left = seconds_left === null ? "" : `, about ${formatSeconds(Math.max(Math.round(seconds_left), 1))} left`;
  return `running for ${formatSeconds(seconds)}${left}`;
}

function describeTasks({ outcome, finished_tasks, is_exact }: ClientComputation, tasks: number): string {
  if (outcome === "finished") return things(tasks, "task");
  return `${is_exact ? "" : "at least "}${count(finished_tasks ?? 0)} of ${things(tasks, "task")} done`;
}

function describeCostliest(functions: FunctionTime[]): string {
  const costliest = functions.slice(0, FUNCTIONS_NAMED);
  return costliest.map(({ name, seconds }) => (seconds > 0 ? `${name} ${formatSeconds(seconds)}` : name)).join(", ");
}

function formatSeconds(seconds: number): string {
  return duration(seconds * 1_000_000);
}

function Bar({ tasks, finished }: { tasks: number; finished: number }) {
  const part = tasks > 0 ? Math.min(finished / tasks, 1) : 0;
  return (
    <div class="progress" role="img" aria-label={`${count(finished)} of ${things(tasks, "task")} done`}>
      {part > 0 && <i class="succeeded" style={{ flexGrow: part }} />}
      {part < 1 && <i class="waiting" style={{ flexGrow: 1 - part }} />}
    </div>
  );
}

function Functions({ all, isComplete }: { all: FunctionTime[]; isComplete: boolean }) {
  return (
    <ul class="functions">
      {all.map(({ name, tasks, finished_tasks, seconds }) => (
        <li key={name}>
          <span title={name}>{name}</span>
          <Bar tasks={tasks} finished={isComplete ? tasks : finished_tasks} />
          <span class="quiet">
            {isComplete ? things(tasks, "task") : `${count(finished_tasks)} of ${things(tasks, "task")}`}
            {seconds > 0 && `, ${formatSeconds(seconds)}`}
          </span>
        </li>
      ))}
    </ul>
  );
}

/** The error and its causes as Python prints them, without source lines. */
function Traceback({ error }: { error: ErrorSummary }) {
  const lines = error.traceback.map((frame) => `  File "${frame.file}", line ${frame.line ?? "?"}, in ${frame.function}\n`);
  return (
    <>
      {error.cause && <Traceback error={error.cause} />}
      {error.cause && "\n\nThe above exception led to the following exception:\n\n"}
      {lines.length > 0 && `Traceback (most recent call last):\n${lines.join("")}`}
      <b>{error.message ? `${error.type}: ${error.message}` : error.type}</b>
      {error.note && `\n${error.note}`}
    </>
  );
}
