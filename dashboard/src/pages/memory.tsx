import { useMemo } from "preact/hooks";

import type { Largest, Outputs, Overview, Worker } from "../api";
import { LiveExchanges } from "../exchanges";
import { bytes, count, shortName, things } from "../format";
import { model, workerIds } from "../model";
import { Card, Chart, useAnswer } from "../parts";
import { Rows } from "../rows";

/** How long the sort order of the workers is frozen, so that the list stays readable. */
const ORDER_MS = 5_000;
/** The polling interval for outputs. */
const OUTPUTS_MS = 10_000;

export function MemoryPage({ data }: { data: Overview }) {
  const isReport = model.connection === "report";
  const known = workerIds(data.workers);
  const order = useMemo(() => {
    const all = known.map((id) => ({ id, part: part(data.workers[id]!), process: inProcess(data.workers[id]!) }));
    return all.sort((one, other) => other.part - one.part || other.process - one.process).map(({ id }) => id);
  }, [known, Math.floor(data.at_ms / ORDER_MS)]);
  const workers = order.map((id): [string, Worker] => [id, data.workers[id]!]);
  // All disk bars start at the same offset after the memory bars, so that memory marks are not mistaken for disk marks.
  const scale = {
    memory: Math.max(1, ...workers.map(([, worker]) => Math.max(worker.memory_limit, inProcess(worker)))),
    disk: Math.max(0, ...workers.map(([, worker]) => worker.on_disk)),
  };
  const held = workers.filter(([, worker]) => isHeldByTasks(worker));
  return (
    <>
      {held.length > 0 && (
        <p class="notice warning">
          Most memory of {held.length > 3 ? things(held.length, "worker") : held.map(([, worker]) => worker.name).join(", ")} is not outputs, but what tasks and their
          libraries hold. Spilling to disk does not free it. Give each task less data, or the worker fewer threads.
        </p>
      )}
      <Card title="All workers">
        <Chart
          history={data.history}
          unit="bytes"
          isPast={isReport}
          lines={[
            { label: "processes", value: (sample) => sample.process, colour: "--quiet" },
            { label: "outputs in memory", value: (sample) => sample.memory, colour: "--accent", isFilled: true },
            { label: "outputs on disk", value: (sample) => sample.on_disk, colour: "--disk" },
          ]}
        />
      </Card>
      <Card title="By worker" note={isReport ? "each at its peak" : "highest usage first"}>
        {workers.length === 0 ? <p class="quiet">There is no worker.</p> : <MemoryLegend />}
        <Rows
          all={workers}
          thing="worker"
          name={([, worker]) => worker.name}
          heights={[29, 52]}
          draw={({ rows, above, below }) => (
            <ul class="memory" style={{ paddingTop: `${above}px`, paddingBottom: `${below}px` }}>
              {rows.map(([id, worker]) => (
                <MemoryRow key={id} worker={worker} scale={scale} />
              ))}
            </ul>
          )}
        />
      </Card>
      {!isReport && <LiveExchanges />}
      {!isReport && <LargestOutputs />}
      {!isReport && <Holders />}
    </>
  );
}

/** The memory of a worker's process. If the worker does not report it, only the outputs are known. */
function inProcess(worker: Worker): number {
  return Math.max(worker.vitals?.process ?? 0, worker.memory);
}

function part(worker: Worker): number {
  return worker.memory_limit > 0 ? inProcess(worker) / worker.memory_limit : 0;
}

function isHeldByTasks(worker: Worker): boolean {
  const spillAt = worker.vitals?.spill_at ?? 0;
  return spillAt > 0 && inProcess(worker) > spillAt && worker.memory < inProcess(worker) / 2;
}

function MemoryLegend() {
  return (
    <p class="legend">
      <span>
        <i class="outputs" /> outputs in memory
      </span>
      <span>
        <i class="rest" /> unmanaged, including Python
      </span>
      <span>
        <i class="disk" /> outputs on disk
      </span>
      <span>
        <i class="mark" /> thresholds: spill, pause, limit
      </span>
    </p>
  );
}

function MemoryRow({ worker, scale }: { worker: Worker; scale: { memory: number; disk: number } }) {
  const own = worker.vitals;
  const process = inProcess(worker);
  const parts = [
    { kind: "outputs", nbytes: worker.memory },
    { kind: "rest", nbytes: process - worker.memory },
    { kind: "free", nbytes: scale.memory - process },
    { kind: "disk", nbytes: worker.on_disk },
  ];
  const share = (nbytes: number) => `${(100 * nbytes) / (scale.memory + scale.disk)}%`;
  const marks = [
    { at: own?.spill_at ?? 0, text: "above this, outputs spill to disk" },
    { at: own?.pause_at ?? 0, text: "above this, the worker pauses" },
    { at: worker.memory_limit, text: "the memory limit" },
  ].filter(({ at }) => at > 0 && at <= scale.memory);
  const text = `${bytes(process)} ${worker.memory_limit ? `of ${bytes(worker.memory_limit)}` : "without a limit"}`;
  const free = own && own.disk_free !== null ? ` (${bytes(own.disk_free)} free)` : "";
  const label = `${text}, ${bytes(worker.memory)} of it outputs${worker.on_disk > 0 ? `, ${bytes(worker.on_disk)} of outputs on disk` : ""}`;
  return (
    <li>
      <span class="name" title={worker.name}>
        {worker.name}
      </span>
      <span class="meter" role="img" aria-label={label} title={label}>
        {parts.map(({ kind, nbytes }) => (
          <i key={kind} class={kind} style={{ width: share(nbytes) }} />
        ))}
        {marks.map(({ at, text }) => (
          <b key={text} title={`${bytes(at)}: ${text}`} style={{ left: share(at) }} />
        ))}
      </span>
      <span class="quiet">
        {text}
        {worker.on_disk > 0 && `, ${bytes(worker.on_disk)} on disk${free}`}
        {!own && ", reports no process metrics"}
        {worker.is_paused && <b class="badge down">paused</b>}
      </span>
    </li>
  );
}

/** The outputs of each function, which the scheduler counts on request. */
function LargestOutputs() {
  const outputs = useAnswer<Outputs[]>("api/v1/outputs", OUTPUTS_MS);
  if (!outputs) return null;
  const sorted = outputs.filter((one) => one.nbytes > 0).sort((one, other) => other.nbytes - one.nbytes);
  return (
    <Card title="Largest outputs" note="by function">
      {sorted.length === 0 ? (
        <p class="quiet">No output is kept.</p>
      ) : (
        <div class="scroll">
          <table>
            <thead>
              <tr>
                <th>Function</th>
                <th class="number">Size</th>
                <th class="number">Outputs</th>
                <th class="number">Each</th>
              </tr>
            </thead>
            <tbody>
              {sorted.slice(0, 15).map(({ name, outputs, nbytes }) => (
                <tr key={name}>
                  <td title={name}>{name ? shortName(name) : "scattered values"}</td>
                  <td class="number">{bytes(nbytes)}</td>
                  <td class="number">{count(outputs)}</td>
                  <td class="number">{bytes(nbytes / outputs)}</td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {sorted.length > 15 && <p class="quiet">and {things(sorted.length - 15, "function")} more</p>}
    </Card>
  );
}

/** The largest single outputs, with the workers that hold them. */
function Holders() {
  const largest = useAnswer<Largest>("api/v1/outputs/largest", OUTPUTS_MS);
  if (largest?.are_too_many) return <p class="quiet">The workers hold too many outputs to list the largest single ones.</p>;
  if (!largest?.outputs.length) return null;
  return (
    <Card title="Largest single outputs" note="and who holds them">
      <div class="scroll">
        <table>
          <thead>
            <tr>
              <th>Task</th>
              <th>Function</th>
              <th class="number">Size</th>
              <th>Held by</th>
            </tr>
          </thead>
          <tbody>
            {largest.outputs.map(({ task, name, nbytes, holders }) => (
              <tr key={task}>
                <td>
                  <a href={`#/waiting/${task}`}>{task}</a>
                </td>
                <td title={name}>{name ? shortName(name) : "a scattered value"}</td>
                <td class="number">{bytes(nbytes)}</td>
                <td>{holders.length > 3 ? `${holders.slice(0, 3).join(", ")} and ${count(holders.length - 3)} more` : holders.join(", ")}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </Card>
  );
}
