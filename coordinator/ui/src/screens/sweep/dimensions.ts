// The axes of a sweep's parallel coordinates, and the ranges that the user selects on them.

import type { Sweep, Trial } from "../../api/types";
import { extent, formatTick, linearTicks, logTicks, type Range } from "../../charts/axes";
import { numberOrText, sortRows } from "../../components/sorting";
import { entryOf } from "../../format";
import { joinList, splitList } from "../../routes";

/** Positive values that span this ratio get a logarithmic axis. */
const LOG_RATIO_MIN = 20;
const TICKS_MAX = 7;

export interface Dimension {
  /** `params.NAME`, or `value` for the objective. */
  key: string;
  label: string;
  /** Returns a trial's coordinate: its number, or the index of its category. */
  valueOf(trial: Trial): number | undefined;
  /** Maps a coordinate to the axis, from 0 at the bottom to 1 at the top. */
  position(value: number): number;
  valueAt(position: number): number;
  ticks: { value: number; label: string }[];
}

export function suitsLogAxis(values: number[]): boolean {
  const [low, high] = extent(values) ?? [0, 0];
  return low > 0 && high / low >= LOG_RATIO_MIN;
}

function scale([low, high]: Range, isLog: boolean): Pick<Dimension, "position" | "valueAt"> {
  const [from, to] = isLog ? [Math.log10(low), Math.log10(high)] : [low, high];
  const [start, length] = to > from ? [from, to - from] : [from - 0.5, 1];
  return {
    position: (value) => ((isLog ? Math.log10(value) : value) - start) / length,
    valueAt: (position) => (isLog ? 10 ** (start + position * length) : start + position * length),
  };
}

function numericDimension(key: string, label: string, trials: Trial[], valueOf: Dimension["valueOf"]): Dimension {
  const values = [...new Set(trials.flatMap((trial) => valueOf(trial) ?? []))];
  const range = extent(values) ?? [0, 1];
  const isLog = suitsLogAxis(values);
  const ticks = values.length <= 2 || (key !== "value" && values.length <= 4 && values.length < trials.length) ? values
    : isLog ? logTicks([Math.log10(range[0]), Math.log10(range[1])], TICKS_MAX).map((exponent) => 10 ** exponent)
    : linearTicks(range, TICKS_MAX, values.every(Number.isInteger) ? 1 : 0);
  return { key, label, valueOf, ...scale(range, isLog), ticks: ticks.map((value) => ({ value, label: formatTick(value) })) };
}

function paramDimension(name: string, trials: Trial[]): Dimension {
  const key = `params.${name}`;
  const textOf = (trial: Trial) => entryOf(trial.params, name);
  const texts = [...new Set(trials.flatMap((trial) => textOf(trial) ?? []))];
  if (texts.every((text) => Number.isFinite(numberOrText(text)))) {
    return numericDimension(key, name, trials, (trial) => (textOf(trial) === undefined ? undefined : Number(textOf(trial))));
  }
  const categories = sortRows(texts, numberOrText);
  const indexes = new Map<string | undefined, number>(categories.map((text, index) => [text, index]));
  const stride = Math.ceil(categories.length / (2 * TICKS_MAX));
  const ticks = categories.map((label, value) => ({ value, label })).filter(({ value }) => value % stride === 0);
  return { key, label: name, valueOf: (trial) => indexes.get(textOf(trial)), ...scale([-0.25, categories.length - 0.75], false), ticks };
}

/** Returns an axis for each parameter, and last the objective's. */
export function dimensionsOf({ parameters, trials, progress }: Sweep): Dimension[] {
  return [...parameters.map((name) => paramDimension(name, trials)), numericDimension("value", progress?.metric ?? "score", trials, (trial) => trial.value)];
}

/** The selected range of coordinates, by the dimension's key. */
export type Brushes = Map<string, Range>;

export function formatBrushes(brushes: Brushes): string {
  return joinList([...brushes].map(([key, range]) => [key, ...range.map((end) => Number(end.toPrecision(6)))].join(":")));
}

export function parseBrushes(text: string): Brushes {
  return new Map(splitList(text).flatMap((item): [string, Range][] => {
    const [, key = "", low, high] = /^(.+):([^:]+):([^:]+)$/.exec(item) ?? [];
    return Number(low) <= Number(high) ? [[key, [Number(low), Number(high)]]] : [];
  }));
}

export function isWithinBrushes(trial: Trial, dimensions: Dimension[], brushes: Brushes): boolean {
  return dimensions.every((dimension) => {
    const [range, value = NaN] = [brushes.get(dimension.key), dimension.valueOf(trial)];
    return !range || (value >= range[0] && value <= range[1]);
  });
}
