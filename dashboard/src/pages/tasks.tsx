import { useEffect, useReducer, useRef, useState } from "preact/hooks";

import type { Overview } from "../api";
import { bytes, colour, count, duration, percent, things } from "../format";
import { model } from "../model";
import { Card, FunctionName, useDark } from "../parts";
import { Find, SHORT } from "../rows";
import { Timeline } from "../timeline";

const FUNCTIONS_SHOWN = 30;

export function TasksPage({ data }: { data: Overview }) {
  const [, redraw] = useReducer((count: number) => count + 1, 0);
  const [only, setOnly] = useState<number>();
  const [wanted, setWanted] = useState("");
  const box = useRef<HTMLDivElement>(null);
  const canvas = useRef<HTMLCanvasElement>(null);
  const hint = useRef<HTMLParagraphElement>(null);
  const timeline = useRef<Timeline>(undefined);
  const isDark = useDark();
  const isReport = model.connection === "report";
  useEffect(() => {
    // The hint changes with every pointer movement, so it is set without re-rendering.
    const tell = (text: string) => {
      if (hint.current) hint.current.textContent = text || HINT;
    };
    timeline.current = new Timeline(box.current!, canvas.current!, tell, () => redraw(undefined as never));
    tell("");
    return () => timeline.current?.destroy();
  }, []);
  useEffect(() => {
    const current = timeline.current!;
    current.only = only;
    current.wanted = wanted;
    current.show(data, isReport, isDark);
  });
  const functions = Object.entries(data.functions).sort(([, one], [, other]) => other.run_us - one.run_us);
  const total = functions.reduce((sum, [, one]) => sum + one.run_us, 0);
  const ended = functions.reduce((sum, [, one]) => sum + one.finished + one.failed, 0);
  const summary = `Task stream of ${things(Object.keys(data.workers).length, "worker")} with ${things(ended, "task")}. The table below has the same by function.`;
  const isLive = timeline.current?.isLive ?? true;
  return (
    <>
      <div class="tools">
        {!isReport && (
          <button type="button" aria-pressed={isLive} onClick={() => timeline.current?.setLive(!isLive)}>
            {isLive ? "Pause" : "Follow"}
          </button>
        )}
        <button type="button" aria-label="Zoom in" onClick={() => timeline.current?.zoom(0.5)}>
          +
        </button>
        <button type="button" aria-label="Zoom out" onClick={() => timeline.current?.zoom(2)}>
          −
        </button>
        <button type="button" onClick={() => timeline.current?.showAll()}>All</button>
        {Object.keys(data.workers).length > SHORT && <Find thing="worker" tell={setWanted} />}
      </div>
      <div class="timeline" ref={box}>
        <div>
          <canvas ref={canvas} tabIndex={0} role="img" aria-label={summary} />
        </div>
      </div>
      <p class="legend">
        <span>The strip below a worker:</span>
        <span>
          <i class="fetching" /> it fetches inputs from other nodes
        </span>
        <span>
          <i class="disk" /> it spills outputs to disk
        </span>
      </p>
      <p class="hint" ref={hint} />
      {data.bars.forgotten > 0 && <p class="quiet">{count(data.bars.forgotten)} tasks are missing here, because too many ended at once. They count in the table.</p>}
      <Card title="By function" note={isReport ? undefined : "tasks that ended while a dashboard was open, and the last few thousand before"}>
        {functions.length === 0 ? (
          <p class="quiet">{isReport ? "No task ended." : "No task has ended yet."}</p>
        ) : (
          <div class="scroll">
            <table>
              <thead>
                <tr>
                  <th>Function</th>
                  <th class="number">Tasks</th>
                  <th class="number">Failed</th>
                  <th class="number">Run time</th>
                  <th class="number">Share</th>
                  <th class="number">Mean</th>
                  <th class="number">Longest</th>
                  <th class="number">Output size</th>
                </tr>
              </thead>
              <tbody>
                {functions.slice(0, FUNCTIONS_SHOWN).map(([id, one]) => (
                  <tr key={id}>
                    <td title={one.name}>
                      <button type="button" class="function" aria-pressed={only === Number(id)} onClick={() => setOnly(only === Number(id) ? undefined : Number(id))}>
                        <i style={{ background: colour(Number(id), isDark) }} /> <FunctionName name={one.name} />
                      </button>
                    </td>
                    <td class="number">{count(one.finished)}</td>
                    <td class={`number ${one.failed > 0 ? "bad" : ""}`}>{count(one.failed)}</td>
                    <td class="number">{duration(one.run_us)}</td>
                    <td class="number">{percent(one.run_us, total)}</td>
                    <td class="number">{duration(one.run_us / Math.max(1, one.finished))}</td>
                    <td class="number">{one.slowest && !isReport ? <a href={`#/waiting/${one.slowest}`}>{duration(one.run_us_max)}</a> : duration(one.run_us_max)}</td>
                    <td class="number">{bytes(one.nbytes)}</td>
                  </tr>
                ))}
              </tbody>
            </table>
          </div>
        )}
        {functions.length > FUNCTIONS_SHOWN && <p class="quiet">and {count(functions.length - FUNCTIONS_SHOWN)} more, which took less time</p>}
      </Card>
    </>
  );
}

const HINT =
  "Each row is a thread, each colour a function. Point at a bar or a gap to read about it. Drag to move, and scroll with Ctrl to zoom.";
