import type { ClientComputation, Job, Overview, Worker } from "../api";
import { Computations, isRunning, useComputations } from "../computations";
import { describeCounts, total, unfinished, unsuccessful } from "../counts";
import { EarlierEvents, EventText } from "../event-text";
import { bytes, count, duration, percent, precise, shortName, things, time } from "../format";
import { isCurrent, model, remaining } from "../model";
import { Card, Chart, Legend, Progress, Verdict } from "../parts";
import { type Query, queriesOf, queryOf } from "../queries";
import { similar } from "../similar";
import { DataFrames, ResumedRuns } from "../summaries";

interface Concern {
  level: "error" | "warning";
  text: string;
  link?: string;
}

/** The free disk space below which a warning is shown. */
const DISK_SHORT = 2 ** 30;
/** How long a failure stays among the concerns. */
const FAILURE_AGE_MS_MAX = 5 * 60_000;
const QUERIES_SHOWN = 10;
const STAGES_SHOWN = 30;

/** Everything that may need a person's attention, the worst first. */
function concerns(data: Overview, computations: ClientComputation[]): Concern[] {
  const all: Concern[] = [];
  const { cluster } = data;
  const workers = Object.values(data.workers);
  const jobs = Object.entries(data.jobs);
  if (!cluster.leader) all.push({ level: "error", text: "No task is scheduled until a leader is elected.", link: "#/nodes" });
  for (const text of cluster.problems) all.push({ level: "error", text });
  for (const node of cluster.nodes.filter((node) => !node.is_up)) {
    all.push({ level: "warning", text: `${node.name}, one of the voters, is down.`, link: "#/nodes" });
  }
  if (workers.length === 0 && cluster.leader) {
    all.push({ level: "warning", text: "There is no worker, so nothing runs. Start one with: starling --join ADDRESS (or node --join ADDRESS)" });
  }
  const paused = workers.filter((worker) => worker.is_paused);
  if (paused.length > 0) {
    all.push({ level: "warning", text: `${named(paused)} ${paused.length === 1 ? "is" : "are"} paused, because memory is low.`, link: "#/memory" });
  }
  const free = (worker: Worker) => worker.vitals?.disk_free ?? Infinity;
  const full = workers.filter((worker) => free(worker) < DISK_SHORT);
  if (full.length > 0) {
    const least = full.reduce((least, worker) => Math.min(least, free(worker)), Infinity);
    const text = full.length === 1 ? `The disk of ${named(full)} has ${bytes(least)}` : `The disks of ${named(full)} have ${bytes(least)} or little more`;
    all.push({ level: "warning", text: `${text} left for outputs.`, link: "#/memory" });
  }
  const failure = recentFailure(data, computations);
  if (failure) all.push(failure);
  for (const [id, job] of jobs.filter(([, job]) => holdsFailure(job))) {
    all.push({ level: "error", text: `${things(job.counts.failed, "task")} of ${title(id, job)} failed.`, link: "#/waiting" });
  }
  for (const [id, job] of jobs.filter(([, job]) => job.counts.no_worker > 0 && workers.length > 0)) {
    all.push({ level: "warning", text: `No worker may run ${things(job.counts.no_worker, "task")} of ${title(id, job)}.`, link: "#/waiting" });
  }
  return all.sort((one, other) => Number(other.level === "error") - Number(one.level === "error"));
}

/** True if a task of the job has failed, and the job still has tasks without a result. */
function holdsFailure({ counts }: Job): boolean {
  return counts.failed > 0 && counts.erred > 0;
}

/** The latest failed computation, or else the latest failed task that no job shows any more. */
function recentFailure(data: Overview, computations: ClientComputation[]): Concern | undefined {
  const isRecent = ({ at_ms }: { at_ms: number }) => data.at_ms - at_ms < FAILURE_AGE_MS_MAX;
  const [latest, ...earlier] = computations.filter(({ outcome }) => outcome === "failed").filter(isRecent);
  if (latest) {
    const cause = latest.error ? ` with ${latest.error.type}` : "";
    const others = earlier.length > 0 ? ` ${things(earlier.length, "other")} failed shortly before.` : "";
    return { level: "error", text: `The computation at ${latest.name} failed${cause} at ${time(latest.at_ms)}.${others}` };
  }
  const event = data.events.findLast(({ level, task }) => level === "error" && task);
  const isShownByJob = Object.values(data.jobs).some(holdsFailure);
  if (!event || !isRecent(event) || isShownByJob) return undefined;
  return { level: "warning", text: `A task failed at ${time(event.at_ms)}.`, link: "#/events" };
}

/** What is running, in a sentence. A client's job lasts as long as the client, so its computations say more. */
function activity(jobs: Job[], computations: ClientComputation[]): string {
  const runningComputations = computations.filter(isRunning).length;
  const running = runningComputations || jobs.filter((job) => unfinished(job.counts) > 0).length;
  if (running === 0) return "No job is running.";
  return `${things(running, runningComputations > 0 ? "computation" : "job")} ${running === 1 ? "is" : "are"} running.`;
}

/** The names of some workers, or their number if they are many. */
function named(workers: Worker[]): string {
  return workers.length > 3 ? things(workers.length, "worker") : workers.map((worker) => worker.name).join(", ");
}

export function title(id: string, job: Job): string {
  return job.name ? `job ${id} (${job.name})` : `job ${id}`;
}

export function OverviewPage({ data }: { data: Overview }) {
  const workers = Object.values(data.workers);
  const jobs = Object.entries(data.jobs);
  const threads = workers.reduce((sum, worker) => sum + worker.threads, 0);
  const limit = workers.reduce((sum, worker) => sum + worker.memory_limit, 0);
  const cores = workers.reduce((sum, worker) => sum + (worker.vitals?.cpu_percent ?? 0), 0) / 100;
  const computations = useComputations();
  const all = concerns(data, computations ?? []);
  const failures = similar(data.events.filter((event) => event.level === "error" && event.task)).slice(0, 5);
  const last = data.history.at(-1);
  return (
    <>
      {all.length > 0 ? (
        <ul class="notices">
          {all.slice(0, 8).map(({ level, text, link }) => (
            <li key={text} class={`notice ${level}`}>
              {text} {link && <a href={link}>Details</a>}
            </li>
          ))}
          {all.length > 8 && <li class="quiet">and {all.length - 8} more</li>}
        </ul>
      ) : (
        <Verdict>
          {/* While the computations are not known, one of them may have failed. */}
          {computations && model.failedPolls.size === 0 && "All is well. "}
          {activity(Object.values(data.jobs), computations ?? [])}
        </Verdict>
      )}
      <dl class="figures">
        <div>
          <dt>Workers</dt>
          <dd>{count(workers.length)}</dd>
        </div>
        <div>
          <dt>Threads busy</dt>
          <dd>
            {count(last?.busy ?? 0)} <small>of {count(threads)}</small>
          </dd>
        </div>
        <div>
          <dt>Tasks per second</dt>
          <dd>{count(last?.rate ?? 0)}</dd>
        </div>
        <div>
          <dt>Tasks remaining</dt>
          <dd>{count(jobs.reduce((sum, [, job]) => sum + unfinished(job.counts), 0))}</dd>
        </div>
        <div>
          <dt>Memory of workers</dt>
          <dd>
            {bytes(last?.process ?? 0)} {limit > 0 && <small>of {bytes(limit)}</small>}
          </dd>
        </div>
        <div>
          <dt>CPU cores busy</dt>
          <dd>{cores < 10 ? precise(cores) : count(cores)}</dd>
        </div>
      </dl>
      <Computations all={computations ?? []} />
      <Card title="Jobs">
        {jobs.length === 0 ? (
          <p class="quiet">
            There is no job. A program submits tasks with <code>Cluster::connect</code>, and a shell with <code>starling submit</code> (or <code>node submit</code>).
          </p>
        ) : (
          <>
            <Legend all={jobs.map(([, job]) => job.counts)} />
            <ul class="jobs">
              {jobs.sort(([a, one], [b, other]) => unfinished(other.counts) - unfinished(one.counts) || Number(b) - Number(a)).slice(0, 50).map(([id, job]) => (
                <JobRow key={id} id={id} job={job} threads={threads} computations={runningIn(id, computations ?? [])} />
              ))}
            </ul>
            {jobs.length > 50 && <p class="quiet">and {count(jobs.length - 50)} more, which have fewer tasks remaining</p>}
          </>
        )}
      </Card>
      <ResumedRuns />
      <Queries all={jobs.flatMap(([id, job]) => queriesOf(id, job))} />
      <DataFrames />
      <div class="columns">
        <Card title="Throughput">
          <Chart history={data.history} unit="count" lines={[{ label: "tasks per second", value: (sample) => sample.rate, colour: "--accent", isFilled: true }]} />
        </Card>
        <Card title="Threads">
          <Chart
            history={data.history}
            unit="count"
            lines={[
              { label: "busy", value: (sample) => sample.busy, colour: "--accent", isFilled: true },
              { label: "total", value: (sample) => sample.threads, colour: "--quiet" },
            ]}
          />
        </Card>
      </div>
      {failures.length > 0 && (
        <Card title="Last failures" note={<a href="#/events">All events</a>}>
          <ul class="plain failures">
            {failures.map(({ key, last, earlier }) => (
              <li key={key}>
                <time>{time(last.at_ms)}</time> <EventText event={last} showsTraceback />
                <EarlierEvents events={earlier} />
              </li>
            ))}
          </ul>
        </Card>
      )}
    </>
  );
}

function runningIn(jobId: string, computations: ClientComputation[]): ClientComputation[] {
  return computations.filter((computation) => isRunning(computation) && String(computation.job) === jobId);
}

/** A job whose running `computations` have their bars above has none of its own. */
function JobRow({ id, job, threads, computations }: { id: string; job: Job; threads: number; computations: ClientComputation[] }) {
  const todo = unfinished(job.counts);
  const left = remaining(id, job);
  const hasBars = computations.length === 0;
  const ended = unsuccessful(job.counts) ? `ended: ${count(job.counts.succeeded)} done${unsuccessful(job.counts)}` : "done";
  const state = todo === 0 ? ended : `${percent(job.counts.succeeded, total(job.counts))}: ${describeCounts(job.counts)}`;
  const functions = Object.entries(job.functions)
    .filter(([name, counts]) => unfinished(counts) > 0 && !queryOf(name))
    .slice(0, 6);
  return (
    <li>
      <div class="row">
        <a href={`#/job/${id}`}>{job.name || `Job ${id}`}</a>
        <span class="quiet">
          {hasBars ? state : `${isCurrent() ? "runs" : "ran"} ${things(computations.length, "computation")} above`}
          {hasBars && todo > 0 && left !== undefined && `, about ${duration(left)} left`}
          {job.is_detached ? ", detached" : job.has_client ? "" : ", its client has disconnected"}
        </span>
      </div>
      {hasBars && <Progress counts={job.counts} />}
      <div class="quiet usage">
        {todo > 0 && `${precise(job.threads)} of ${things(threads, "thread")}, `}
        weight {count(job.weight)}, {duration(job.run_us)} of task time, job {id}
      </div>
      {hasBars && functions.length > 1 && (
        <ul class="functions">
          {functions.map(([name, counts]) => (
            <li key={name}>
              <span title={name}>{shortName(name)}</span>
              <Progress counts={counts} />
            </li>
          ))}
        </ul>
      )}
    </li>
  );
}

function Queries({ all }: { all: Query[] }) {
  if (all.length === 0) return null;
  const isUnfinished = (query: Query) => Number(unfinished(query.counts) > 0);
  all.sort((one, other) => isUnfinished(other) - isUnfinished(one));
  return (
    <Card title="SQL queries" note="running queries show their stages">
      <ul class="jobs queries">
        {all.slice(0, QUERIES_SHOWN).map((query) => (
          <QueryRow key={`${query.job} ${query.text}`} query={query} />
        ))}
      </ul>
      {all.length > QUERIES_SHOWN && <p class="quiet">and {count(all.length - QUERIES_SHOWN)} more</p>}
    </Card>
  );
}

function QueryRow({ query: { job, text, stages, counts } }: { query: Query }) {
  const todo = unfinished(counts);
  const finished = stages.filter((stage) => stage.counts.succeeded === total(stage.counts)).length;
  const ended = unsuccessful(counts) ? `ended: ${things(counts.succeeded, "task")} done${unsuccessful(counts)}` : `${things(stages.length, "stage")} done`;
  return (
    <li>
      <div class="row">
        <a href={`#/job/${job}`}>
          <code>{text}</code>
        </a>
        <span class="quiet">{todo > 0 ? `${count(finished)} of ${things(stages.length, "stage")} done` : ended}</span>
      </div>
      {todo > 0 && (
        <ul class="functions wide">
          {stages.slice(0, STAGES_SHOWN).map(({ name, counts }) => (
            <li key={name}>
              <span title={name}>{name}</span>
              <Progress counts={counts} />
              <span class="quiet">{describeCounts(counts)}</span>
            </li>
          ))}
        </ul>
      )}
    </li>
  );
}
