import type { Counts, Explanation, Overview, TaskFunction, Tasks } from "../api";
import { unfinished } from "../counts";
import { bytes, count, duration, shortName, things } from "../format";
import { model } from "../model";
import { Card, Loading, useAnswer, Verdict } from "../parts";

/** The states in which tasks do not advance, each with the reason in a sentence. */
const REASONS: { state: keyof Counts; title: string; text: string }[] = [
  { state: "no_worker", title: "No worker may run them", text: "They ask for resources or workers that the cluster does not have." },
  { state: "erred", title: "Failed or cancelled", text: "This includes the tasks that need their outputs, and so never run." },
  { state: "queued", title: "Ready", text: "Their inputs are there, and all workers are busy. More workers or threads would run them now." },
  { state: "waiting", title: "Waiting for inputs", text: "Other tasks have to finish first." },
];

/** The expected remaining time beyond which a worker counts as a straggler, in microseconds. */
const STRAGGLER_US = 2_000_000;
/** The polling intervals. */
const EXPLANATION_MS = 2_000;
const EXAMPLES_MS = 5_000;

export function WaitingPage({ data, rest }: { data: Overview; rest: string }) {
  const jobs = Object.values(data.jobs);
  const sum = (state: keyof Counts) => jobs.reduce((sum, job) => sum + job.counts[state], 0);
  const present = REASONS.filter(({ state }) => sum(state) > 0);
  const running = jobs.reduce((all, job) => all + unfinished(job.counts), 0);
  return (
    <>
      <Ask task={rest} />
      {present.length === 0 && <Verdict>{running > 0 ? "Every task that is left is running." : "No task waits."}</Verdict>}
      {present.map(({ state, title, text }) => (
        <Card key={state} title={title} note={things(sum(state), "task")}>
          <p>{text}</p>
          <Examples state={state} />
        </Card>
      ))}
      <Slow data={data} />
      <Transfers data={data} />
    </>
  );
}

/** The same page in a report, where no task waits any more. */
export function WaitedPage({ data }: { data: Overview }) {
  return (
    <>
      {unevenFunctions(data).length === 0 && <p class="notice good">No task took much longer than the others of its function.</p>}
      <Slow data={data} />
      {data.transfers.length === 0 && <p class="notice good">No worker fetched outputs from another node.</p>}
      <Transfers data={data} />
    </>
  );
}

/** Explains the state of one task. */
function Ask({ task }: { task: string }) {
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const text = String(new FormData(event.target as HTMLFormElement).get("task")).trim();
    location.hash = `#/waiting/${text}`;
  };
  return (
    <Card title="One task">
      <form class="ask" onSubmit={submit}>
        <label for="task">Task, as errors and logs name it</label>
        <input key={task} id="task" name="task" defaultValue={task} placeholder="1576326952.0" inputMode="decimal" required />
        <button type="submit">Explain</button>
      </form>
      <div role="status">{task && (isTaskId(task) ? <Explained key={task} task={task} /> : <p>This is not a task's id: write it as JOB.INDEX, such as 7.12.</p>)}</div>
    </Card>
  );
}

function isTaskId(text: string): boolean {
  return /^\d+\.\d+$/.test(text) && text.split(".").every((number) => Number(number) < 2 ** 32);
}

/** The explanation of a task, which is kept up to date. */
function Explained({ task }: { task: string }) {
  const path = `api/v1/tasks/${task}`;
  const answer = useAnswer<Explanation>(path, EXPLANATION_MS);
  if (!answer) return <Loading path={path} />;
  return (
    <>
      <pre>{answer.text}</pre>
      {answer.traceback && <pre class="traceback">{answer.traceback}</pre>}
    </>
  );
}

/** Some tasks in a state, with the reason for the first one. */
function Examples({ state }: { state: keyof Counts }) {
  const tasks = useAnswer<Tasks>(`api/v1/tasks?state=${state}`, EXAMPLES_MS);
  const first = tasks?.tasks[0];
  if (!tasks || !first) return null;
  return (
    <>
      <Explained key={first.task} task={first.task} />
      {tasks.tasks.length > 1 && (
        <p class="examples">
          Others:{" "}
          {tasks.tasks.slice(1, 9).map(({ task, name }) => (
            <a key={task} href={`#/waiting/${task}`} title={name}>
              {shortName(name)} {task}
            </a>
          ))}
          {tasks.more || tasks.tasks.length > 9 ? " and more" : ""}
        </p>
      )}
    </>
  );
}

/** The functions of which one task took much longer than the others, the longest first. */
function unevenFunctions(data: Overview): TaskFunction[] {
  return Object.values(data.functions)
    .filter((one) => one.finished >= 10 && one.run_us_max > 1_000_000 && one.run_us_max > (10 * one.run_us) / one.finished)
    .sort((one, other) => other.run_us_max - one.run_us_max);
}

/** Workers and functions that others wait for. */
function Slow({ data }: { data: Overview }) {
  const workers = Object.values(data.workers);
  const each = (worker: (typeof workers)[number]) => worker.backlog_us / worker.threads;
  const mean = workers.reduce((sum, worker) => sum + each(worker), 0) / Math.max(1, workers.length);
  const behind = workers.filter((worker) => each(worker) > Math.max(STRAGGLER_US, 3 * mean)).sort((one, other) => each(other) - each(one));
  const uneven = unevenFunctions(data);
  const abandoned = workers.filter((worker) => worker.threads_abandoned > 0);
  if (behind.length + uneven.length + abandoned.length === 0) return null;
  return (
    <Card title="Slower than the others">
      <ul>
        {behind.slice(0, 5).map((worker) => (
          <li key={worker.node}>
            Worker {worker.name} has work for about {duration(each(worker))}, and the mean worker for {duration(mean)}.
          </li>
        ))}
        {uneven.slice(0, 5).map((one) => (
          <li key={one.name}>
            One <span title={one.name}>{shortName(one.name)}</span> ({model.connection === "report" ? one.slowest : <a href={`#/waiting/${one.slowest}`}>{one.slowest}</a>}) took{" "}
            {duration(one.run_us_max)}. The mean of {count(one.finished)} is {duration(one.run_us / one.finished)}.
          </li>
        ))}
        {abandoned.slice(0, 5).map((worker) => (
          <li key={`${worker.node} given up`}>
            {things(worker.threads_abandoned, "thread")} of {worker.name} still {worker.threads_abandoned === 1 ? "runs a task that was" : "run tasks that were"} abandoned after
            a timeout.
          </li>
        ))}
      </ul>
    </Card>
  );
}

const TRANSFERS_SHOWN = 10;

/** The outputs that nodes fetch from each other. Tasks wait for them. */
function Transfers({ data }: { data: Overview }) {
  const present = data.transfers.filter((transfer) => transfer.rate > 0);
  if (present.length === 0) return null;
  const total = present.reduce((sum, transfer) => sum + transfer.rate, 0);
  return (
    <Card title="Transfers between nodes" note={`${bytes(total)} per second`}>
      <p>Tasks whose inputs are on other workers wait for these.</p>
      <div class="scroll">
        <table>
          <thead>
            <tr>
              <th>From</th>
              <th>To</th>
              <th class="number">Per second</th>
              <th class="number">{model.connection === "report" ? "During the work" : "Since the start"}</th>
            </tr>
          </thead>
          <tbody>
            {present.slice(0, TRANSFERS_SHOWN).map(({ from, to, rate, nbytes }) => (
              <tr key={`${from} ${to}`}>
                <td>{from}</td>
                <td>{to}</td>
                <td class="number">{bytes(rate)}</td>
                <td class="number">{bytes(nbytes)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {present.length > TRANSFERS_SHOWN && <p class="quiet">and {count(present.length - TRANSFERS_SHOWN)} more, which are slower</p>}
    </Card>
  );
}
