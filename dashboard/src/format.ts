// Formatting of numbers and names.

const whole = new Intl.NumberFormat("en");
const clock = new Intl.DateTimeFormat("en", { hour: "2-digit", minute: "2-digit", second: "2-digit", hourCycle: "h23" });

export function count(value: number): string {
  return whole.format(Math.round(value));
}

/** A count with a singular or plural noun: `1 worker`, `2 workers`. */
export function things(value: number, one: string, many = `${one}s`): string {
  return `${count(value)} ${value === 1 ? one : many}`;
}

export function bytes(value: number): string {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let unit = 0;
  while (value >= 1024 && unit < units.length - 1) {
    value /= 1024;
    unit++;
  }
  return `${unit === 0 || value >= 100 ? Math.round(value) : value.toFixed(1).replace(".0", "")} ${units[unit]}`;
}

export function duration(us: number): string {
  if (us < 1_000) return `${Math.round(us)} µs`;
  if (us < 1_000_000) return `${precise(us / 1_000)} ms`;
  const seconds = Math.round(us / 1_000_000);
  if (seconds < 60) return `${precise(us / 1_000_000)} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 10) return `${minutes} min ${seconds % 60} s`;
  return minutes < 60 ? `${minutes} min` : `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

/** A number, with one decimal place if it is small. */
export function precise(value: number): string {
  return value < 10 ? value.toFixed(1).replace(".0", "") : String(Math.round(value));
}

export function time(ms: number): string {
  return clock.format(ms);
}

export function percent(part: number, of: number): string {
  return of > 0 ? `${Math.floor((100 * part) / of)} %` : "–";
}

/** The last part of a function's path. The whole path is in the tooltip. */
export function shortName(path: string): string {
  const parts = path.split("::");
  return parts.at(-1)?.trim() || path || "unnamed";
}

/** The colour of a function, the same on all pages. */
export function colour(number: number, isDark: boolean): string {
  const hue = (number * 137.508 + 165) % 360;
  return isDark ? `hsl(${hue} 48% 60%)` : `hsl(${hue} 52% 45%)`;
}
