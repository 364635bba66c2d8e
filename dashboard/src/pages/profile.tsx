import { useMemo, useRef, useState } from "preact/hooks";

import type { Overview, Profile, Worker } from "../api";
import { get } from "../api";
import type { Frame } from "../flames";
import { busiest, label, step, tree, visible } from "../flames";
import { count, percent, things } from "../format";
import { workerIds } from "../model";
import { Card, useDark } from "../parts";

const SECONDS = [2, 5, 15];
const ROW = 22;
/** The minimum width of a drawn frame, as a fraction of the total. */
const PART_MIN = 0.003;

export function ProfilePage({ data }: { data: Overview }) {
  const [root, setRoot] = useState<Frame>();
  const [seconds, setSeconds] = useState(0);
  const [problem, setProblem] = useState("");
  const ids = workerIds(data.workers);
  const options = useMemo(() => ids.map((id) => <Choice key={id} worker={data.workers[id]!} />), [ids]);
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    const node = String(form.get("node"));
    const asked = Number(form.get("seconds"));
    setSeconds(asked);
    setProblem("");
    get<Profile>(`api/v1/profile?seconds=${asked}${node && `&node=${encodeURIComponent(node)}`}`)
      .then((profile) => setRoot(tree(profile)))
      .catch((error: Error) => setProblem(error.message))
      .finally(() => setSeconds(0));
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
          <button type="submit" disabled={seconds > 0}>{seconds > 0 ? "Sampling …" : "Start"}</button>
        </form>
        {problem && (
          <p class="notice error" role="alert">
            {problem}
          </p>
        )}
        {!root && !problem && <p class="quiet">Workers sample the call stacks of their tasks about a hundred times per second. Start while the slow tasks run.</p>}
      </Card>
      {root && (root.samples > 0 ? <Result key={root} root={root} /> : <p class="notice">No task ran in this time.</p>)}
    </>
  );
}

function Choice({ worker: { node, name } }: { worker: Worker }) {
  return <option value={node}>{name}</option>;
}

function Result({ root }: { root: Frame }) {
  const own = busiest(root);
  return (
    <>
      <Card title="Flame graph" note={things(root.samples, "sample")}>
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
                  <td>{name}</td>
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
