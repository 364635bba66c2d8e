import type { Graph, Job, Overview } from "../api";
import { describeCounts, total, unfinished, unsuccessful } from "../counts";
import { count, duration, percent, shortName, things } from "../format";
import { arrange, functionState, size, taskStates } from "../graph";
import { model, remaining } from "../model";
import { NativeCalls } from "../native";
import { Card, FunctionName, Legend, Progress, useAnswer } from "../parts";
import { Rows } from "../rows";
import { ObjectStores } from "../stores";

/** The polling interval of the graph. */
const GRAPH_MS = 3_000;

export function JobPage({ data, rest: id }: { data: Overview; rest: string }) {
  const job = data.jobs[id];
  if (!job) {
    return (
      <>
        <h1>Job {id}</h1>
        <p class="notice">
          This job has ended, or never existed. <a href="#/">All jobs</a>
        </p>
      </>
    );
  }
  const { counts } = job;
  const left = remaining(id, job);
  const owner = job.is_detached ? "It is detached, and runs without a client." : job.has_client ? "Its client is connected." : "Its client has disconnected.";
  return (
    <>
      <h1>
        {job.name || "Job"} <small>{id}</small>
      </h1>
      <p>
        {percent(counts.succeeded, total(counts))} done: {count(counts.succeeded)} of {things(total(counts), "task")}
        {unsuccessful(counts)}
        {left !== undefined && unfinished(counts) > 0 && `, about ${duration(left)} left`}. {owner}
        {job.data_sets.length > 0 && ` Data sets: ${job.data_sets.join(", ")}.`}
      </p>
      <Progress counts={counts} />
      <Legend all={[counts]} />
      <Card title="By function">
        <Rows
          all={Object.entries(job.functions).filter(([, counts]) => total(counts) > 0)}
          thing="function"
          name={([name]) => name}
          heights={[26, 48]}
          draw={({ rows, above, below }) => (
            <ul class="functions wide" style={{ paddingTop: `${above}px`, paddingBottom: `${below}px` }}>
              {rows.map(([name, counts]) => (
                <li key={name}>
                  <span title={name}>
                    <FunctionName name={name} />
                  </span>
                  <Progress counts={counts} />
                  <span class="quiet" title={describeCounts(counts)}>
                    {describeCounts(counts)}
                  </span>
                </li>
              ))}
            </ul>
          )}
        />
      </Card>
      {model.connection !== "report" && <ObjectStores key={`stores ${id}`} job={id} />}
      {model.connection !== "report" && <NativeCalls key={id} job={id} />}
      {model.connection !== "report" && <JobGraph key={`graph ${id}`} id={id} job={job} />}
    </>
  );
}

function JobGraph({ id, job }: { id: string; job: Job }) {
  const graph = useAnswer<Graph>(`api/v1/jobs/${id}/graph`, GRAPH_MS);
  if (!graph || graph.nodes.length === 0) return null;
  const places = arrange(graph);
  const { width, height, step, box } = size(graph, places);
  const centre = (at: number): [number, number] => {
    const { column, row } = places[at]!;
    return [2 + column * step[0], height / 2 + row * step[1]];
  };
  const isGrouped = graph.nodes.some((node) => node.task === null);
  const states = taskStates(graph);
  return (
    <Card title="Graph" note={isGrouped ? "one box for each function" : "one box for each task the scheduler knows"}>
      <div class="scroll graph">
        <svg width={width} height={height} role="img" aria-label={`Graph of ${things(graph.nodes.length, isGrouped ? "function" : "task")}`}>
          {graph.edges
            .filter(([from, to]) => from !== to)
            .map(([from, to, pairs]) => {
              const [[x1, y1], [x2, y2]] = [centre(from), centre(to)];
              const bend = Math.max(15, (x2 - x1 - box[0]) / 2);
              const path = `M${x1 + box[0]} ${y1}C${x1 + box[0] + bend} ${y1} ${x2 - bend} ${y2} ${x2} ${y2}`;
              return <path key={`${from} ${to}`} d={path} style={{ strokeWidth: isGrouped ? 1 + Math.log10(pairs) : 1 }} />;
            })}
          {graph.nodes.map((node, at) => {
            const [x, y] = centre(at);
            // Unlike the graph, the job also counts the tasks that the scheduler has forgotten.
            const counts = isGrouped ? job.functions[node.name] : undefined;
            const name = shortName(node.name);
            const note = counts ? `${count(counts.succeeded)} of ${count(total(counts))} done` : (node.task ?? "");
            const body = (
              <g class={counts ? functionState(counts) : states[at]}>
                <title>{`${node.name}\n${note}`}</title>
                <rect x={x} y={y - box[1] / 2} width={box[0]} height={box[1]} rx={box[0] > 20 ? 5 : 2} />
                {counts && <rect class="part" x={x} y={y + box[1] / 2 - 4} width={(box[0] * counts.succeeded) / Math.max(1, total(counts))} height={4} />}
                {box[0] > 20 && (
                  <>
                    <text x={x + 8} y={y - 2}>
                      {name.length > 20 ? `${name.slice(0, 19)}…` : name}
                    </text>
                    <text x={x + 8} y={y + 11} class="note">
                      {note}
                    </text>
                  </>
                )}
              </g>
            );
            return node.task ? (
              <a key={at} href={`#/waiting/${node.task}`}>
                {body}
              </a>
            ) : (
              <g key={at}>{body}</g>
            );
          })}
        </svg>
      </div>
    </Card>
  );
}
