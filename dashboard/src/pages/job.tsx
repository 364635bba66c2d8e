import { useEffect, useState } from "preact/hooks";

import type { Graph, Overview } from "../api";
import { get } from "../api";
import { count, duration, percent, things } from "../format";
import { arrange, finishedPart, mainState, size, text } from "../graph";
import { done, model, remaining, unfinished } from "../model";
import { NativeCalls } from "../native";
import { Card, FunctionName, Legend, Progress } from "../parts";
import { Rows } from "../rows";
import { ObjectStores } from "../stores";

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
  const finished = done(job.counts, job);
  const total = finished + unfinished(job.counts) + job.counts.erred;
  const left = remaining(id, job);
  const owner = job.is_detached ? "It is detached, and runs without a client." : job.has_client ? "Its client is connected." : "Its client has disconnected.";
  return (
    <>
      <h1>
        {job.name || "Job"} <small>{id}</small>
      </h1>
      <p>
        {percent(finished, total)} done: {count(finished)} of {things(total, "task")}
        {left !== undefined && unfinished(job.counts) > 0 && `, about ${duration(left)} left`}. {owner}
        {job.data_sets.length > 0 && ` Data sets: ${job.data_sets.join(", ")}.`}
      </p>
      <Progress counts={job.counts} done={finished} />
      <Legend />
      <Card title="By function">
        <Rows
          all={Object.entries(job.functions)}
          thing="function"
          name={([name]) => name}
          heights={[26, 26]}
          draw={({ rows, above, below }) => (
            <ul class="functions wide" style={{ paddingTop: `${above}px`, paddingBottom: `${below}px` }}>
              {rows.map(([name, counts]) => (
                <li key={name}>
                  <span title={name}>
                    <FunctionName name={name} />
                  </span>
                  <Progress counts={counts} done={done(counts)} />
                  <span class="quiet">
                    {count(done(counts))} of {count(done(counts) + unfinished(counts) + counts.erred)}
                  </span>
                </li>
              ))}
            </ul>
          )}
        />
      </Card>
      {model.connection !== "report" && <ObjectStores key={`stores ${id}`} job={id} />}
      {model.connection !== "report" && <NativeCalls key={id} job={id} />}
      <JobGraph id={id} />
    </>
  );
}

function JobGraph({ id }: { id: string }) {
  const [graph, set] = useState<Graph>();
  useEffect(() => {
    if (model.connection === "report") return;
    const ask = () => get<Graph>(`api/v1/jobs/${id}/graph`).then(set, () => undefined);
    ask();
    const timer = setInterval(ask, 3_000);
    return () => clearInterval(timer);
  }, [id]);
  if (!graph || graph.nodes.length === 0) return null;
  const places = arrange(graph);
  const { width, height, step, box } = size(graph, places);
  const centre = (at: number): [number, number] => {
    const { column, row } = places[at]!;
    return [2 + column * step[0], height / 2 + row * step[1]];
  };
  const isGrouped = graph.nodes.some((node) => node.task === null);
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
            const [name, note] = text(node);
            const body = (
              <g class={mainState(node.counts)}>
                <title>{`${node.name}\n${note}`}</title>
                <rect x={x} y={y - box[1] / 2} width={box[0]} height={box[1]} rx={box[0] > 20 ? 5 : 2} />
                {isGrouped && <rect class="part" x={x} y={y + box[1] / 2 - 4} width={box[0] * finishedPart(node.counts)} height={4} />}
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
