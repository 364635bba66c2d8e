// Components shared by several pages.

import type { ComponentChildren } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import uPlot from "uplot";
import "uplot/dist/uPlot.min.css";

import type { Sample, TaskCounts } from "./api";
import { get } from "./api";
import { PARTS, total } from "./counts";
import { bytes, count, shortName } from "./format";
import { isCurrent, model, reportPoll } from "./model";
import { queryOf } from "./queries";

/** A bar that shows how many tasks are in each state, or have ended in each way. */
export function Progress({ counts }: { counts: TaskCounts }) {
  const parts = PARTS.filter(({ key }) => counts[key] > 0);
  const text = parts.map(({ key, label }) => `${count(counts[key])} ${label}`).join(", ") || "no tasks";
  return (
    <div class="progress" role="img" aria-label={text} title={text}>
      {parts.map(({ key }) => (
        <i key={key} class={key} style={{ flexGrow: counts[key] / total(counts) }} />
      ))}
    </div>
  );
}

/** Good news about the present, which is withheld while the data is not up to date. */
export function Verdict({ children }: { children: ComponentChildren }) {
  return isCurrent() ? <p class="notice good">{children}</p> : <UnknownState />;
}

export function UnknownState() {
  return <p class="notice">The current state is not known.</p>;
}

/** Stands in for the first answer of a polled path. */
export function Loading({ path }: { path: string }) {
  const isExpected = isCurrent() && !model.failedPolls.has(path);
  return <p class="quiet">{isExpected ? "Loading …" : "There is no data, because the cluster does not answer."}</p>;
}

/** The short name of a function. The stages of different queries may have the same one, so they have their query, too. */
export function FunctionName({ name }: { name: string }) {
  const query = queryOf(name);
  return (
    <>
      {shortName(name)} {query && <small class="quiet">{query.length > 40 ? `${query.slice(0, 39)}…` : query}</small>}
    </>
  );
}

/** The legend of these tasks' bars. It names an unknown outcome only if a task has one. */
export function Legend({ all }: { all: TaskCounts[] }) {
  const parts = PARTS.filter(({ key }) => key !== "unknown" || all.some((counts) => counts.unknown > 0));
  return (
    <p class="legend" aria-hidden="true">
      {parts.map(({ key, label }) => (
        <span key={key}>
          <i class={key} /> {label}
        </span>
      ))}
    </p>
  );
}

export function Card({ title, children, note }: { title: string; children: ComponentChildren; note?: ComponentChildren }) {
  return (
    <section class="card">
      <h2>
        {title}
        {note && <small>{note}</small>}
      </h2>
      {children}
    </section>
  );
}

/** True while the page is shown dark. */
export function useDark(): boolean {
  const query = matchMedia("(prefers-color-scheme: dark)");
  const [isDark, set] = useState(query.matches);
  useEffect(() => {
    const change = () => set(query.matches);
    query.addEventListener("change", change);
    return () => query.removeEventListener("change", change);
  }, []);
  return isDark;
}

/** Polls an endpoint, and returns the latest response. Undefined until the first one arrives. The top of the page reports errors. */
export function useAnswer<T>(path: string, pause_ms: number): T | undefined {
  const [answer, set] = useState<T>();
  useEffect(() => {
    let timer: number | undefined;
    let isWanted = true;
    const ask = async () => {
      const next = await get<T>(path).catch((error: Error) => error);
      if (!isWanted) return;
      reportPoll(path, next instanceof Error ? next.message : undefined);
      if (!(next instanceof Error)) set(next);
      timer = setTimeout(ask, pause_ms);
    };
    ask();
    return () => {
      isWanted = false;
      clearTimeout(timer);
      reportPoll(path);
    };
  }, [path]);
  return answer;
}

export interface Line {
  label: string;
  value: (sample: Sample) => number;
  /** A CSS custom property. */
  colour: string;
  isFilled?: boolean;
}

const POWERS = Array.from({ length: 50 }, (_, power) => power);
/** The tick intervals of an axis, chosen to give round labels. */
const STEPS = { count: POWERS.slice(0, 14).flatMap((power) => [1, 2, 5].map((step) => step * 10 ** power)), bytes: POWERS.map((power) => 2 ** power) };

/** The time of a tick, with its milliseconds if there are any. */
function clockText(at: number): string {
  const date = new Date(at * 1_000);
  const ms = date.getMilliseconds();
  return date.toTimeString().slice(0, 8) + (ms > 0 ? `.${String(ms).padStart(3, "0")}` : "");
}

/** A time series chart. The latest values are shown above it, unless `isPast` is set. */
export function Chart({ history, lines, unit, isPast }: { history: Sample[]; lines: Line[]; unit: "count" | "bytes"; isPast?: boolean }) {
  const format = unit === "count" ? count : bytes;
  const box = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(undefined);
  const isDark = useDark();
  const data: uPlot.AlignedData = [history.map((sample) => sample.at_ms / 1_000), ...lines.map((line) => history.map(line.value))];
  useEffect(() => {
    const element = box.current!;
    const style = getComputedStyle(element);
    const axis = { stroke: style.getPropertyValue("--quiet"), grid: { stroke: style.getPropertyValue("--line"), width: 1 }, ticks: { show: false } };
    plot.current = new uPlot(
      {
        width: element.clientWidth,
        height: 150,
        legend: { show: false },
        cursor: { y: false, drag: { x: false, y: false } },
        scales: { y: { range: (_, __, max) => [0, Math.max(max * 1.1, 4)] } },
        axes: [
          { ...axis, size: 24, space: 100, values: (_, ticks) => ticks.map(clockText) },
          { ...axis, size: 62, space: 35, incrs: STEPS[unit], values: (_, ticks) => ticks.map(format) },
        ],
        series: [
          {},
          ...lines.map(({ label, colour, isFilled }) => {
            const stroke = style.getPropertyValue(colour);
            return { label, stroke, width: 1.5, fill: isFilled ? `${stroke}30` : undefined, points: { show: false } };
          }),
        ],
      },
      data,
      element,
    );
    const resized = new ResizeObserver(() => plot.current?.setSize({ width: element.clientWidth, height: 150 }));
    resized.observe(element);
    return () => {
      resized.disconnect();
      plot.current?.destroy();
    };
  }, [isDark]);
  useEffect(() => plot.current?.setData(data));
  const last = history.at(-1);
  return (
    <figure>
      <figcaption>
        {lines.map((line) => (
          <span key={line.label}>
            <i style={{ background: `var(${line.colour})` }} /> {line.label} {!isPast && <b>{last ? format(line.value(last)) : "–"}</b>}
          </span>
        ))}
      </figcaption>
      <div class="chart" ref={box} aria-hidden="true" />
    </figure>
  );
}
