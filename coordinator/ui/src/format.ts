// Formats values for display, as the CLI does.

/* eslint-disable no-control-regex -- these patterns find control characters */
const ESCAPES = /\x1b(?:\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b]*(?:\x07|\x1b\\)?|[PX^_][^\x1b]*(?:\x1b\\)?|[ -/]*[0-~])/g;
const CONTROLS = /[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;
/* eslint-enable no-control-regex */

/** Removes terminal escapes, control characters and changes of the reading direction. All rendered text passes through it. */
export function cleanText(text: string): string {
  return text.replace(ESCAPES, "").replace(CONTROLS, "");
}

/** Returns text such as `850 ms`, `42 s` or `3 h 5 min`; empty unless `ms` is positive. */
export function formatDuration(ms: number): string {
  if (!(ms > 0)) return "";
  if (ms < 999.5) return `${Math.round(ms)} ms`;
  const seconds = Math.round(ms / 1000);
  const pair = (large: number, largeUnit: string, small: number, smallUnit: string) =>
    `${Math.floor(large)} ${largeUnit}` + (small >= 1 ? ` ${Math.floor(small)} ${smallUnit}` : "");
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return pair(seconds / 60, "min", seconds % 60, "s");
  if (seconds < 86400) return pair(seconds / 3600, "h", (seconds % 3600) / 60, "min");
  return pair(seconds / 86400, "d", (seconds % 86400) / 3600, "h");
}

/** Returns text such as `5 min ago`. */
export function formatAge(passedMs: number): string {
  return passedMs < 1500 ? "just now" : `${formatDuration(passedMs).split(" ", 2).join(" ")} ago`;
}

export function formatTime(ms: number, hasSeconds = true): string {
  return new Date(ms).toLocaleString(undefined, { dateStyle: "medium", timeStyle: hasSeconds ? "medium" : "short" });
}

/** Uses decimal units, with tenths. */
export function formatBytes(bytes: number): string {
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  let power = 0;
  while (bytes >= 1000 ** (power + 1) && power < units.length - 1) power += 1;
  return `${Math.floor((bytes * 10) / 1000 ** power) / 10} ${units[power]}`;
}

/** Rounds a metric to `digits` significant digits, but keeps all digits before the decimal point. */
export function formatNumber(value: number | undefined, digits = 4): string {
  if (value === undefined) return "";
  if (!Number.isFinite(value) || value === 0) return String(value);
  const size = Math.abs(value);
  if (size < 1e-4 || size >= 1e12) return Number(value.toPrecision(digits)).toExponential().replace("e+", "e");
  return String(size >= 10 ** digits ? Math.round(value) : Number(value.toPrecision(digits)));
}

/** Returns a format that gives a column's numbers the same decimals, so that they align. Numbers that would lose their meaning are exempt. */
export function columnFormat(column: readonly (number | undefined)[], digits = 4): (value: number | undefined) => string {
  const sizes = column.flatMap((value) => (value && Number.isFinite(value) ? [Math.abs(value)] : [])).sort((a, b) => a - b);
  const typical = sizes[sizes.length >> 1] ?? 1;
  const decimals = sizes.every(Number.isInteger) ? 0 : Math.max(0, digits - 1 - Math.floor(Math.log10(typical)));
  const fits = (size: number) => decimals <= 7 && size < 1e9 && (size === 0 || size >= 100 / 10 ** decimals);
  return (value) => (value !== undefined && fits(Math.abs(value)) ? value.toFixed(decimals) : formatNumber(value, digits));
}

export function formatCount(count: number): string {
  return count.toLocaleString("en-US");
}

export function formatPercent(ratio: number, decimals = 0): string {
  return `${Number((ratio * 100).toFixed(decimals))}%`;
}

/** Returns text such as `1 run` or `1,200 runs`. */
export function plural(count: number, noun: string, nouns = `${noun}s`): string {
  return `${formatCount(count)} ${count === 1 ? noun : nouns}`;
}

/** Quotes one argument for a shell. Control characters become visible escapes, so the command shown is the command copied. */
export function shellQuote(argument: string): string {
  if (/^[\w@%+:,./-][\w@%+=:,./-]*$/.test(argument)) return argument;
  if (cleanText(argument) === argument && !/[\t\n]/.test(argument)) return `'${argument.replaceAll("'", "'\\''")}'`;
  const escape = (control: string) => [...new TextEncoder().encode(control)].map((byte) => `\\x${byte.toString(16).padStart(2, "0")}`).join("");
  return `$'${argument.replace(/[\\']/g, "\\$&").replace(CONTROLS, escape).replace(/[\t\n]/g, escape)}'`;
}

/** Returns a map's own entry. Indexing would find `constructor` and the like, which are valid metric names. */
export function entryOf<T>(map: Record<string, T>, key: string): T | undefined {
  return Object.hasOwn(map, key) ? map[key] : undefined;
}
