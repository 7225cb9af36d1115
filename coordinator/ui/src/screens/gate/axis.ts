// The shared axis of the conditions in one plot.

import { type ConditionGroup, type Goal, isComparison, lowerWins, threshold } from "./record";

/** The part of the data's range that is added at each end, so that both sides of a bound show. */
const PADDING = 0.18;
const TICKS_MAX = 7;

export interface IntervalAxis {
  /** Converts a value to a percentage of the plot's width. */
  position: (value: number) => number;
  threshold: number;
  /** The positions between which a value violates the bound. */
  failing: [number, number];
  isLowerBetter: boolean;
  ticks: number[];
}

/** Returns an axis that covers the bound, every estimate and finite end, and zero for a difference. */
export function intervalAxis(conditions: ConditionGroup, goal: Goal): IntervalAxis {
  const [first] = conditions;
  const bound = threshold(first, goal);
  const isDifference = isComparison(first.kind);
  const values = conditions.flatMap((it) => [it.low, it.estimate, it.high]).filter((value) => value !== null);
  values.push(bound, ...(isDifference ? [0] : []));
  const [least, most] = [Math.min(...values), Math.max(...values)];
  const padding = (most - least || Math.abs(most) / 10 || 0.01) * PADDING;
  const [from, to] = [least - padding, most + padding];
  const position = (value: number) => ((value - from) / (to - from)) * 100;
  const isLowerBetter = lowerWins(first.kind, goal);
  const isShare = conditions.some((it) => it.is_share);
  const isPossible = (tick: number) => !isShare || (Math.abs(tick) <= 1 && (isDifference || tick >= 0 || least < 0));
  return {
    position,
    threshold: bound,
    failing: isLowerBetter ? [position(bound), 100] : [0, position(bound)],
    isLowerBetter,
    // A label at the very edge would be cut off.
    ticks: roundTicks(from, to).filter((tick) => isPossible(tick) && Math.abs(position(tick) - 50) < 46),
  };
}

/** Returns the multiples of a round step between two values. */
export function roundTicks(from: number, to: number): number[] {
  const least = (to - from) / TICKS_MAX;
  const unit = 10 ** Math.floor(Math.log10(least));
  const step = unit * ([1, 2, 5].find((factor) => unit * factor >= least) ?? 10);
  const first = Math.ceil(from / step);
  const ticks = Array.from({ length: TICKS_MAX + 1 }, (_, at) => Number(((first + at) * step).toPrecision(12)) + 0);
  return [...new Set(ticks)].filter((tick) => tick <= to);
}
