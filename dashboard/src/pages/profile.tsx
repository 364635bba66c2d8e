import { useMemo, useRef, useState } from "preact/hooks";

import type { Overview, Profile, Worker } from "../api";
import { get } from "../api";
import type { Frame } from "../flames";
import { busiest, label, step, tree, visible } from "../flames";
import { count, percent, things, time } from "../format";
import { changed, workerIds } from "../model";
import { Card, useDark } from "../parts";

const SECONDS = [2, 5, 15];
/** A node gives up after 28 s. */
const PROFILE_TIMEOUT_MS = 30_000;
const ROW = 22;
/** The minimum width of a drawn frame, as a fraction of the total. */
const PART_MIN = 0.003;

/** The last profile, and the request for the next one. Both outlast a visit to another page. */
const sampling: { root?: Frame; ended_ms: number; isRunning: boolean; problem: string } = { ended_ms: 0, isRunning: false, problem: "" };

async function sample(node: string, seconds: number) {
  sampling.isRunning = true;
  sampling.problem = "";
  changed();
  try {
    const path = `api/v1/profile?seconds=${seconds}${node && `&node=${encodeURIComponent(node)}`}`;
    sampling.root = tree(await get<Profile>(path, PROFILE_TIMEOUT_MS));
    sampling.ended_ms = Date.now();
  } catch (error) {
    sampling.problem = (error as Error).message;
  }
  sampling.isRunning = false;
  changed();
}

export function ProfilePage({ data }: { data: Overview }) {
  const { root, ended_ms, isRunning, problem } = sampling;
  const ids = workerIds(data.workers);
  const options = useMemo(() => ids.map((id) => <Choice key={id} worker={data.workers[id]!} />), [ids]);
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    void sample(String(form.get("node")), Number(form.get("seconds")));
  };
  return (
    <>
      <Card title="Sample running tasks">
        <form class="ask" onSubmit={submit}>
          <label for="node">Sample</label>
          <select id="node" name="node">
            <option value="">all workers</option>
            {options}
          </select>
          <label for="seconds">for</label>
          <select id="seconds" name="seconds" defaultValue="5">
            {SECONDS.map((seconds) => (
              <option key={seconds} value={seconds} selected={seconds === 5}>
                {seconds} seconds
              </option>
            ))}
          </select>
          <button type="submit" disabled={isRunning}>{isRunning ? "Sampling …" : "Start"}</button>
        </form>
        {problem && (
          <p class="notice error" role="alert">
            {problem}
          </p>
        )}
        {!root && !problem && <p class="quiet">Workers sample the call stacks of their tasks about a hundred times per second. Start while the slow tasks run.</p>}
      </Card>
      {root && (root.samples > 0 ? <Result key={root} root={root} ended_ms={ended_ms} /> : <p class="notice">No task ran in this time. The sampling ended at {time(ended_ms)}.</p>)}
    </>
  );
}

function Choice({ worker: { node, name } }: { worker: Worker }) {
  return <option value={node}>{name}</option>;
}

function Result({ root, ended_ms }: { root: Frame; ended_ms: number }) {
  const own = busiest(root);
  return (
    <>
      <Card title="Flame graph" note={`${things(root.samples, "sample")}, until ${time(ended_ms)}`}>
        <Flames root={root} />
      </Card>
      <Card title="Busiest functions" note="self time, without callees">
        <div class="scroll">
          <table>
            <thead>
              <tr>
                <th>Function</th>
                <th class="number">Share</th>
                <th class="number">Samples</th>
              </tr>
            </thead>
            <tbody>
              {own.slice(0, 15).map(({ name, own }) => (
                <tr key={name}>
                  <td title={name}>{name}</td>
                  <td class="number">{percent(own, root.samples)}</td>
                  <td class="number">{count(own)}</td>
                </tr>
              ))}
            </tbody>
          </table>
        </div>
        {own.length > 15 && <p class="quiet">and {things(own.length - 15, "function")} more</p>}
      </Card>
    </>
  );
}

/** The flame graph. Each function is below its caller, and as wide as its share of the time. */
function Flames({ root }: { root: Frame }) {
  const [focus, setFocus] = useState(root);
  // Only one frame is a tab stop. Arrow keys move to the others.
  const [current, setCurrent] = useState(root);
  const isDark = useDark();
  const box = useRef<HTMLFieldSetElement>(null);
  const shown = visible(focus, PART_MIN);
  const describe = (frame: Frame) => `${frame.name}: ${percent(frame.samples, root.samples)}, ${things(frame.samples, "sample")}`;
  const go = (frame: Frame) => {
    setCurrent(frame);
    box.current?.querySelectorAll("button")[shown.indexOf(frame)]?.focus();
  };
  const key = (event: KeyboardEvent) => {
    const next = event.key === "Escape" ? root : step(current, event.key);
    if (event.key === "Escape") setFocus(root);
    if (!next) return;
    event.preventDefault();
    if (shown.includes(next)) go(next);
  };
  return (
    <>
      <fieldset class="flames" ref={box} aria-label="Calls" onKeyDown={key} style={{ height: `${(Math.max(...shown.map(({ depth }) => depth)) + 1) * ROW}px` }}>
        {shown.map((frame) => {
          const isCaller = frame.depth < focus.depth;
          const left = isCaller ? 0 : (frame.from - focus.from) / focus.samples;
          const width = isCaller ? 1 : frame.samples / focus.samples;
          return (
            <button
              type="button"
              key={`${frame.depth} ${frame.from} ${frame.name}`}
              tabIndex={frame === (shown.includes(current) ? current : focus) ? 0 : -1}
              title={describe(frame)}
              aria-label={describe(frame)}
              onFocus={() => setCurrent(frame)}
              onClick={() => setFocus(frame)}
              style={{ top: `${frame.depth * ROW}px`, left: `${100 * left}%`, width: `${100 * width}%`, background: tint(frame, isDark) }}
            >
              {label(frame.name)}
            </button>
          );
        })}
      </fieldset>
      <p class="hint" role="status">
        {current === root ? "Choose a function to widen it. Arrow keys go from one to the next, and Escape shows all." : describe(current)}
      </p>
    </>
  );
}

/** A background colour on which text is readable. */
function tint({ depth, group }: Frame, isDark: boolean): string {
  if (depth === 0) return "var(--line)";
  const hue = (group * 137.508 + 165) % 360;
  const light = isDark ? 26 + (depth % 2) * 5 : 84 - (depth % 2) * 6;
  return `hsl(${hue} 42% ${light}%)`;
}
