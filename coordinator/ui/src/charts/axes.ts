// Ranges and tick marks of chart axes.

import { formatNumber } from "../format";

export type Range = [low: number, high: number];
/** `time` is in Unix milliseconds and `duration` in milliseconds. */
export type AxisKind = "integer" | "time" | "duration";

const DAY_MS = 86_400_000;
const CLOCK_STEPS_MS = [1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 10800, 21600, 43200, 86400].map((seconds) => seconds * 1000);

/** Returns the lowest and the highest finite value. */
export function extent(values: Iterable<number>): Range | undefined {
  let [low, high] = [Infinity, -Infinity];
  for (const value of values) {
    if (!Number.isFinite(value)) continue;
    low = Math.min(low, value);
    high = Math.max(high, value);
  }
  return low <= high ? [low, high] : undefined;
}

/** Adds a margin of `ratio` times the range's length at each end. A single value gets a range around it. */
export function padRange([low, high]: Range, ratio: number): Range {
  const isFlat = high - low <= Math.abs(high) * 1e-12;
  const margin = isFlat ? Math.abs(high) * 0.1 || 1 : (high - low) * ratio;
  return [low - margin, high + margin];
}

function roundStep(atLeast: number): number {
  const power = 10 ** Math.floor(Math.log10(atLeast));
  return power * ([1, 2, 5].find((factor) => factor * power >= atLeast) ?? 10);
}

function multiples([low, high]: Range, step: number, offset = 0): number[] {
  const first = Math.ceil((low - offset) / step - 1e-9);
  const count = Math.floor((high - offset) / step + 1e-9) - first + 1;
  if (!(count > 0 && count < 100)) return [];
  return Array.from({ length: count }, (_, index) => Number(((first + index) * step + offset).toPrecision(15)));
}

/** Returns round values within the range, at most about `count`. */
export function linearTicks(range: Range, count: number, stepMin = 0): number[] {
  return multiples(range, Math.max(stepMin, roundStep((range[1] - range[0]) / count)));
}

/** Like `linearTicks` for a logarithmic axis. The range and the result are powers of ten's exponents. */
export function logTicks([low, high]: Range, count: number): number[] {
  if (high - low < 1) return linearTicks([10 ** low, 10 ** high], count).map(Math.log10);
  if (high - low > count / 2) return linearTicks([low, high], count, 1);
  const factors = high - low > count / 3 ? [1, 3] : [1, 2, 5];
  return multiples([Math.floor(low), high], 1)
    .flatMap((exponent) => factors.map((factor) => exponent + Math.log10(factor)))
    .filter((tick) => tick >= low && tick <= high);
}

export function xTicks(kind: AxisKind, range: Range, count: number): number[] {
  const wanted = (range[1] - range[0]) / count;
  if (kind === "integer" || wanted <= 500) return linearTicks(range, count, 1);
  const step = CLOCK_STEPS_MS.find((step) => step >= wanted) ?? roundStep(wanted / DAY_MS) * DAY_MS;
  return multiples(range, step, kind === "time" ? new Date(range[0]).getTimezoneOffset() * 60_000 : 0);
}

/** Returns short text such as `12k`. */
export function formatTick(value: number): string {
  const size = Math.abs(value);
  if (size >= 1e12 || size < 1e4) return formatNumber(value, 6);
  const [divisor, suffix] = size >= 1e9 ? [1e9, "G"] : size >= 1e6 ? [1e6, "M"] : [1e3, "k"];
  return formatNumber(value / divisor, 7) + suffix;
}

/** Formats a tick whose neighbours are `step` away. */
export function formatXTick(kind: AxisKind, value: number, step: number): string {
  if (kind === "integer") return formatTick(value);
  if (kind === "duration") {
    const [unitMs, unit] = step >= DAY_MS ? [DAY_MS, "d"] : step >= 3_600_000 ? [3_600_000, "h"] : step >= 60_000 ? [60_000, "min"] : [1000, "s"];
    return value === 0 ? "0" : `${formatNumber(value / unitMs, 7)} ${unit}`;
  }
  const date = new Date(value);
  if (step >= DAY_MS || date.toTimeString().startsWith("00:00:00")) return date.toLocaleDateString(undefined, { month: "short", day: "numeric" });
  return date.toTimeString().slice(0, step < 60_000 ? 8 : 5) + (step < 1000 ? ((value % 1000) / 1000).toString().slice(1) : "");
}

/** Returns the index of the value that is nearest to `target` in ascending `values`. */
export function nearestIndex(values: number[], target: number): number {
  let [low, high] = [0, values.length - 1];
  while (high - low > 1) {
    const middle = (low + high) >> 1;
    if ((values[middle] ?? 0) < target) low = middle;
    else high = middle;
  }
  return target - (values[low] ?? 0) <= (values[high] ?? 0) - target ? low : high;
}
