// Draws the task stream: a row for each thread, and a bar for each task or for several short ones.

import type { Overview } from "./api";
import { bytes, colour, count, duration, shortName, things, time } from "./format";
import { extent, FIELDS, lanes } from "./lanes";
import { model, workerIds } from "./model";
import { type Span, unrecorded } from "./recorded";

/** The rows share this fraction of the window's height, like `.timeline` in the style sheet, within per-row bounds. */
const WINDOW_PART = 0.68;
const ROW_MIN = 13;
const ROW_MAX = 240;
/** The space below the rows of a worker, with the strip that shows when it fetches and spills. */
const GAP = 8;
const STRIP = 5;
const AXIS = 20;
/** The maximum delay with which new bars arrive. */
const DELAY_MS = 1_500;
const SPAN_MIN_MS = 1;
const SPAN_DEFAULT_MS = 30_000;
/** The longest span shown automatically while tasks finish. In a longer one, new tasks would be hard to see. */
const FIT_LIVE_MAX_MS = 120_000;
const SPAN_MAX_MS = 15 * 60_000;

/** The rows of a worker. */
interface Group {
  id: number;
  name: string;
  threads: number;
  top: number;
  /** The name, truncated to fit; set when first drawn. */
  label?: string;
}

export class Timeline {
  /** The visible time range, in milliseconds since 1970. */
  private from = 0;
  private to = 0;
  private groups: Group[] = [];
  /** The intervals in which no worker's tasks were recorded. */
  private gaps: Span[] = [];
  private height = 0;
  private row = ROW_MIN;
  /** The cluster's time when this was first shown. */
  private openedAt = 0;
  /** True until the user chooses a range, or a new task finishes. Until then, the view fits the earlier tasks. */
  private isFitting = true;
  private data?: Overview;
  private receivedAt = 0;
  private frame = 0;
  /** True if the next frame has to draw. */
  private isStale = false;
  /** The cached size and scroll offset of the box. Reading them from the DOM would force a layout each time. */
  private size = { width: 1, height: 1 };
  private scrolled = 0;
  /** The longest time that is shown at once. */
  private spanMax = SPAN_MAX_MS;
  private isReport = false;
  isLive = true;
  /** The function that is shown in colour. All are if this is undefined. */
  only?: number;
  /** The filter on worker names, in lower case. */
  wanted = "";
  private isDark = false;
  /** The colours of functions by their numbers. */
  private colours: string[] = [];
  private readonly spacer: HTMLElement;
  private readonly stop = new AbortController();

  /** `box` scrolls, and contains a spacer with the canvas. */
  constructor(
    box: HTMLElement,
    private readonly canvas: HTMLCanvasElement,
    private readonly tell: (text: string) => void,
    private readonly changed: () => void,
  ) {
    this.spacer = canvas.parentElement!;
    const options = { signal: this.stop.signal };
    const scroll = () => {
      this.scrolled = box.scrollTop;
      this.draw();
    };
    box.addEventListener("scroll", scroll, options);
    canvas.addEventListener("wheel", (event) => this.wheel(event), { ...options, passive: false });
    canvas.addEventListener("pointermove", (event) => this.move(event), options);
    canvas.addEventListener("pointerdown", (event) => canvas.setPointerCapture(event.pointerId), options);
    canvas.addEventListener("keydown", (event) => this.key(event), options);
    window.addEventListener("resize", () => this.arrange(), options);
    const observer = new ResizeObserver(([entry]) => {
      const { width, height } = entry!.contentRect;
      this.size = { width, height };
      for (const group of this.groups) group.label = undefined;
      this.draw();
    });
    observer.observe(box);
    this.stop.signal.addEventListener("abort", () => observer.disconnect());
    const isCalm = matchMedia("(prefers-reduced-motion: reduce)");
    const animate = () => {
      // A shift of less than a pixel needs no redraw.
      const moved = ((this.now() - this.to) / (this.to - this.from)) * this.width();
      if (this.isStale || (this.isLive && moved >= 1 && !isCalm.matches)) this.paint();
      this.frame = requestAnimationFrame(animate);
    };
    this.frame = requestAnimationFrame(animate);
  }

  destroy() {
    cancelAnimationFrame(this.frame);
    this.stop.abort();
  }

  /** Shows this state of the cluster. */
  show(data: Overview, isReport: boolean, isDark: boolean) {
    if (isDark !== this.isDark) this.colours = [];
    this.isDark = isDark;
    const isFirst = !this.data;
    this.data = data;
    this.receivedAt = performance.now();
    this.isReport = isReport;
    if (isReport) this.spanMax = Math.max(SPAN_MAX_MS, 1.1 * (data.at_ms - data.bars.from_ms));
    this.gaps = isReport ? [] : unrecorded(data, model.knownFrom);
    const ids = workerIds(data.workers);
    const shown = ids.filter((id) => data.workers[id]!.name.toLowerCase().includes(this.wanted));
    this.groups = shown.map((id) => {
      const worker = data.workers[id]!;
      // With very many threads, the node sends one row for each worker.
      const used = lanes.get(Number(id))?.threads ?? 1;
      const threads = Math.min(Math.max(used, ids.length > 50 ? 1 : worker.threads), 256);
      return { id: Number(id), name: worker.name, threads, top: 0 };
    });
    if (isFirst) {
      this.openedAt = data.at_ms;
      this.to = this.now();
      this.from = this.to - SPAN_DEFAULT_MS;
    }
    if (isFirst && isReport) this.showAll();
    if (this.isFitting) this.fitEarlierTasks(data);
    this.arrange();
  }

  /** Shares the height among the rows. */
  private arrange() {
    const rows = this.groups.reduce((sum, { threads }) => sum + threads, 0);
    // The box has a border.
    const room = WINDOW_PART * window.innerHeight - 2 - AXIS - GAP * this.groups.length;
    this.row = Math.max(ROW_MIN, Math.min(Math.floor(room / Math.max(rows, 1)), ROW_MAX));
    this.height = 0;
    for (const group of this.groups) {
      group.top = this.height;
      this.height += group.threads * this.row + GAP;
    }
    this.spacer.style.height = `${this.height + AXIS}px`;
    this.draw();
  }

  /** Fits the view to the tasks from before the page was opened, however old. It scrolls once another finishes. */
  private fitEarlierTasks(data: Overview) {
    const bars = extent(data);
    if (!bars) return;
    const [first, last] = bars;
    this.isFitting = last < this.openedAt;
    if (this.isLive === this.isFitting) this.changed();
    this.isLive = !this.isFitting;
    if (this.isFitting) return this.showSpan(first, last);
    this.to = this.now();
    this.from = this.to - Math.max(SPAN_DEFAULT_MS, Math.min(this.openedAt - first, FIT_LIVE_MAX_MS));
  }

  /** Shows a time range, or its end if it is too long. */
  private showSpan(from: number, to: number) {
    this.to = to;
    this.from = to - Math.max(SPAN_MIN_MS, Math.min(to - from, this.spanMax));
  }

  /** The latest time for which all bars have arrived. */
  private now(): number {
    return (this.data?.at_ms ?? 0) + Math.min(performance.now() - this.receivedAt, 1_000) - DELAY_MS;
  }

  showAll() {
    const data = this.data;
    if (!data) return;
    const [first, last] = extent(data) ?? [data.at_ms - SPAN_DEFAULT_MS, data.at_ms];
    this.isLive = this.isFitting = false;
    this.showSpan(first, this.isReport ? data.at_ms : last);
    this.draw();
    this.changed();
  }

  setLive(isLive: boolean) {
    if (this.isFitting && isLive) this.from = this.to - SPAN_DEFAULT_MS;
    this.isFitting = false;
    if (this.isLive === isLive) return;
    this.isLive = isLive;
    this.changed();
    this.draw();
  }

  zoom(by: number, at = (this.from + this.to) / 2) {
    const span = (this.to - this.from) * by;
    if (span < SPAN_MIN_MS || span > this.spanMax) return;
    this.isFitting = false;
    this.from = at - (at - this.from) * by;
    this.to = this.from + span;
    this.draw();
  }

  private pan(part: number) {
    this.setLive(false);
    const by = (this.to - this.from) * part;
    this.from += by;
    this.to += by;
    this.draw();
  }

  private key(event: KeyboardEvent) {
    const actions: Record<string, () => void> = {
      "+": () => this.zoom(0.6),
      "=": () => this.zoom(0.6),
      "-": () => this.zoom(1.6),
      ArrowLeft: () => this.pan(-0.2),
      ArrowRight: () => this.pan(0.2),
      End: () => this.setLive(true),
    };
    const action = actions[event.key];
    if (!action || event.ctrlKey || event.metaKey) return;
    event.preventDefault();
    action();
  }

  private wheel(event: WheelEvent) {
    if (event.ctrlKey || event.metaKey || event.altKey) {
      event.preventDefault();
      this.zoom(event.deltaY < 0 ? 0.8 : 1.25, this.isLive ? this.to : this.timeAt(event.offsetX));
    } else if (Math.abs(event.deltaX) > Math.abs(event.deltaY)) {
      event.preventDefault();
      this.pan(event.deltaX / this.width());
    }
  }

  private move(event: PointerEvent) {
    if (event.buttons === 1) return this.pan(-event.movementX / this.width());
    this.tell(this.describe(event.offsetX, event.offsetY));
  }

  private left(): number {
    return Math.min(120, this.size.width * 0.22);
  }

  private width(): number {
    return Math.max(1, this.size.width - this.left());
  }

  private timeAt(x: number): number {
    return this.from + ((x - this.left()) / this.width()) * (this.to - this.from);
  }

  /** The x coordinate of a time, clamped to the rows. */
  private xOf(ms: number): number {
    const x = this.left() + ((ms - this.from) / (this.to - this.from)) * this.width();
    return Math.max(this.left(), Math.min(x, this.size.width));
  }

  /** The intervals in which a worker's tasks were not recorded. */
  private gapsOf(worker: number, data: Overview): Span[] {
    const dropped = lanes.get(worker)?.droppedUntil ?? -Infinity;
    return [[-Infinity, data.bars.from_ms + dropped / 1_000], ...this.gaps];
  }

  /** Describes what is at a point of the canvas. */
  private describe(x: number, y: number): string {
    const top = y + this.scrolled - AXIS;
    const group = this.groups.find((group) => top >= group.top && top < group.top + group.threads * this.row + GAP);
    const data = this.data;
    if (!group || !data || x < this.left() || y < AXIS) return "";
    const thread = Math.floor((top - group.top) / this.row);
    if (thread >= group.threads) return describeMove(group, this.timeAt(x));
    const at = (this.timeAt(x) - data.bars.from_ms) * 1_000;
    const slack = ((this.to - this.from) / this.width()) * 1_000;
    const bars = lanes.get(group.id)?.of(thread) ?? [];
    const bar = bars.findLast((bar) => at >= bar[2] - slack && at <= bar[2] + bar[3] + slack);
    const place = `on ${group.name}, thread ${thread + 1}`;
    if (bar) {
      const name = shortName(data.functions[bar[4]]?.name ?? "");
      const begin = time(data.bars.from_ms + bar[2] / 1_000);
      const failed = bar[7] > 0 ? `, ${bar[5] === 1 ? "failed" : `${count(bar[7])} failed`}` : "";
      const what = bar[5] === 1 ? `${name}, ${duration(bar[6])}` : `${things(bar[5], "task")}, mostly ${name}, ${duration(bar[6])} in total`;
      return `${what}${failed}, ${place}, from ${begin}`;
    }
    const gaps = this.gapsOf(group.id, data);
    const msOf = (us: number) => data.bars.from_ms + us / 1_000;
    const ms = this.timeAt(x);
    if (gaps.some(([from, to]) => ms > from && ms < to)) {
      return `not recorded ${place}: the leader keeps its last few thousand tasks while no dashboard is open, and this page also drops the oldest`;
    }
    const before = bars.findLast((bar) => bar[2] + bar[3] < at);
    const after = bars.find((bar) => bar[2] > at);
    // The idle time next to a gap is unknown.
    const isBetween = ([from, to]: Span) => before && after && to > msOf(before[2] + before[3]) && from < msOf(after[2]);
    const length = before && after && !gaps.some(isBetween) ? ` for ${duration(after[2] - before[2] - before[3])}` : "";
    return `idle${length} ${place}${this.isReport ? "" : `: ${this.reason(ms)}`}`;
  }

  /** The reason why a thread was idle, inferred from the metrics of that time. */
  private reason(ms: number): string {
    const sample = this.data?.history.findLast((sample) => sample.at_ms <= ms + 500);
    if (ms > this.now()) return "tasks that still run appear when they end";
    if (!sample) return "there are no metrics for that time";
    if (sample.unfinished === 0) return "there was nothing to do";
    if (sample.unfinished <= sample.busy) return "there were fewer tasks than threads";
    return "the tasks that were left waited for inputs, for data from other workers, or for memory";
  }

  /** Schedules a redraw for the next frame. Repeated calls are coalesced. */
  draw() {
    this.isStale = true;
  }

  private paint() {
    this.isStale = false;
    const data = this.data;
    if (!data) return;
    if (this.isLive) {
      const span = this.to - this.from;
      this.to = this.now();
      this.from = this.to - span;
    }
    const ratio = window.devicePixelRatio || 1;
    const { width, height } = this.size;
    if (this.canvas.width !== Math.round(width * ratio) || this.canvas.height !== Math.round(height * ratio)) {
      this.canvas.width = Math.round(width * ratio);
      this.canvas.height = Math.round(height * ratio);
      this.canvas.style.width = `${width}px`;
      this.canvas.style.height = `${height}px`;
    }
    const g = this.canvas.getContext("2d")!;
    g.setTransform(ratio, 0, 0, ratio, 0, 0);
    g.clearRect(0, 0, width, height);
    g.font = "11px system-ui, sans-serif";
    const [ink, line, shade] = this.isDark ? ["#b8c0bd", "#3a4341", "#1d2423"] : ["#56605d", "#dde3e1", "#f0f3f2"];
    const scroll = this.scrolled - AXIS;
    for (const group of this.groups) {
      const top = group.top - scroll;
      if (top + group.threads * this.row < AXIS || top > height) continue;
      g.fillStyle = shade;
      g.fillRect(this.left(), top, width, group.threads * this.row - 1);
      for (const [from, to] of this.gapsOf(group.id, data)) g.clearRect(this.xOf(from), top, this.xOf(to) - this.xOf(from), group.threads * this.row);
      this.drawBars(g, group, top, data);
      this.drawMoves(g, group, top + group.threads * this.row);
      g.fillStyle = ink;
      group.label ??= fitted(g, group.name, this.left() - 8);
      g.fillText(group.label, 2, Math.max(top + 10, Math.min(AXIS + 10, top + group.threads * this.row - 3)));
    }
    g.fillStyle = ink;
    this.nameGaps(g, (AXIS + Math.min(height, this.height - scroll)) / 2 + 4);
    this.drawAxis(g, width, height, ink, line);
  }

  /** Labels each gap that is wide enough. */
  private nameGaps(g: CanvasRenderingContext2D, y: number) {
    for (const [from, to] of this.gaps) {
      const text = from === -Infinity ? "no earlier tasks are known" : "not recorded";
      const { width } = g.measureText(text);
      const [left, right] = [this.xOf(from), this.xOf(to)];
      if (right - left > width + 8) g.fillText(text, (left + right - width) / 2, y);
    }
  }

  private drawBars(g: CanvasRenderingContext2D, group: Group, top: number, data: Overview) {
    const bars = lanes.get(group.id);
    if (!bars) return;
    const { numbers } = bars;
    const edge = this.left();
    const scale = this.width() / (this.to - this.from) / 1_000;
    const origin = edge - (this.from - data.bars.from_ms) * 1_000 * scale;
    const end = (this.to - data.bars.from_ms) * 1_000;
    const begin = (this.from - data.bars.from_ms) * 1_000;
    // Bars are in the order of their ends, give or take a second.
    for (let at = bars.end - FIELDS; at >= 0; at -= FIELDS) {
      const [lane, from, length, kind] = [numbers[at + 1]!, numbers[at + 2]!, numbers[at + 3]!, numbers[at + 4]!];
      if (from + length < begin - 2_000_000) break;
      if (from > end || from + length < begin || lane >= group.threads) continue;
      const left = Math.max(origin + from * scale, edge);
      const right = Math.max(origin + (from + length) * scale, left + 1);
      const isOther = this.only !== undefined && this.only !== kind;
      g.globalAlpha = isOther ? 0.15 : length > 0 ? Math.max(0.35, Math.min(1, numbers[at + 6]! / length)) : 1;
      this.colours[kind] ??= colour(kind, this.isDark);
      g.fillStyle = this.colours[kind];
      g.fillRect(left, top + lane * this.row, right - left > 3 ? right - left - 0.5 : right - left, this.row - 1);
      if (numbers[at + 7]! > 0 && !isOther) {
        g.globalAlpha = 1;
        g.fillStyle = this.isDark ? "#ff8a7a" : "#c62f1d";
        g.fillRect(left, top + lane * this.row, Math.max(right - left, 3), 4);
      }
    }
    g.globalAlpha = 1;
  }

  private drawMoves(g: CanvasRenderingContext2D, group: Group, top: number) {
    // No function has the colour of the text.
    const [fetching, spilling] = this.isDark ? ["#e3e9e7", "#d3a458"] : ["#1d2624", "#9a6a1f"];
    for (const { from, to, fetch_rate, spill_rate } of lanes.get(group.id)?.moves ?? []) {
      if (to < this.from || from > this.to) continue;
      const left = Math.floor(this.xOf(from));
      const width = Math.ceil(this.xOf(to)) - left;
      g.fillStyle = fetch_rate > 0 ? fetching : spilling;
      g.fillRect(left, top, width, STRIP);
      if (fetch_rate === 0 || spill_rate === 0) continue;
      g.fillStyle = spilling;
      g.fillRect(left, top + STRIP / 2, width, STRIP / 2);
    }
  }

  private drawAxis(g: CanvasRenderingContext2D, width: number, height: number, ink: string, line: string) {
    g.clearRect(0, 0, width, AXIS);
    const steps = [1, 2, 5, 10, 20, 50, 100, 200, 500, 1e3, 2e3, 5e3, 1e4, 15e3, 3e4, 6e4, 12e4, 3e5, 6e5, 18e5, 36e5, 108e5];
    const step = steps.find((step) => (step / (this.to - this.from)) * this.width() > 90) ?? 432e5;
    for (let at = Math.ceil(this.from / step) * step; at < this.to; at += step) {
      const x = this.left() + ((at - this.from) / (this.to - this.from)) * this.width();
      g.fillStyle = line;
      g.fillRect(x, AXIS - 4, 1, height);
      g.fillStyle = ink;
      const text = time(at) + (step < 1_000 ? `.${String(Math.floor(at % 1_000)).padStart(3, "0")}` : "");
      if (x + g.measureText(text).width < width) g.fillText(text, x + 3, 11);
    }
  }
}

/** Describes what a worker fetched and spilled at a time. */
function describeMove(group: Group, ms: number): string {
  const move = lanes.get(group.id)?.moves.find(({ from, to }) => ms >= from && ms <= to);
  if (!move) return "";
  const parts = [
    move.fetch_rate > 0 && `fetched ${bytes(move.fetch_rate)} per second from other nodes`,
    move.spill_rate > 0 && `spilled ${bytes(move.spill_rate)} per second to disk`,
  ];
  return `${group.name} ${parts.filter(Boolean).join(" and ")}, about ${time(ms)}`;
}

function fitted(g: CanvasRenderingContext2D, text: string, width: number): string {
  if (g.measureText(text).width <= width) return text;
  while (text.length > 1 && g.measureText(`${text}…`).width > width) text = text.slice(0, -1);
  return `${text}…`;
}
