// Formats a gate's numbers as the CLI does: shares as percentages or points, others with four digits.

import { formatCount, plural } from "../../format";
import { baselineRole, type CheckRecord, type ConditionRecord, isComparison } from "./record";

function plain(value: number): string {
  const size = Math.abs(value);
  if (size > 0 && size < 0.001) return value.toExponential(3);
  if (size < 1) return String(Number(value.toPrecision(4)));
  return value.toFixed(size >= 1000 ? 0 : size >= 100 ? 1 : size >= 10 ? 2 : 3);
}

function withMinus(text: string): string {
  return text.replace(/^-/, "−");
}

/** Returns a metric's usual name: the share of `correct` is the accuracy. */
export function metricName(name: string, isShare: boolean): string {
  return name === "correct" && isShare ? "accuracy" : name;
}

/** Formats a metric's value. */
export function formatValue(value: number, isShare: boolean): string {
  return withMinus(isShare ? `${(value * 100).toFixed(2)}%` : plain(value));
}

/** Formats the size of a difference. */
export function formatSize(value: number, isShare: boolean): string {
  return isShare ? `${Math.abs(value * 100).toFixed(2)} pt` : plain(Math.abs(value));
}

export function formatDifference(value: number, isShare: boolean): string {
  return (value > 0 ? "+" : value < 0 ? "−" : "") + formatSize(value, isShare);
}

/** Formats a number in the unit of a condition's estimate. */
export function formatEstimate(value: number, { kind, is_share }: ConditionRecord): string {
  return isComparison(kind) ? formatDifference(value, is_share) : formatValue(value, is_share);
}

/** Formats a number that a user or an axis chose, without padding or rounding noise. */
export function formatExact(value: number, isShare: boolean, isDifference: boolean): string {
  const digits = withMinus(String(Number((isShare ? value * 100 : value).toPrecision(10))));
  return isShare ? digits + (isDifference ? " pt" : "%") : digits;
}

export function formatBound({ bound, is_share, kind, relative_margin }: ConditionRecord): string {
  if (relative_margin !== undefined) return `${formatExact(relative_margin, true, false)} relative`;
  return formatExact(bound, is_share, isComparison(kind));
}

export function formatInterval(condition: ConditionRecord): string {
  if (condition.checklist) return `${formatCount(condition.checklist[0])} of ${formatCount(condition.checklist[1])} examples pass`;
  const [low, high] = [condition.low, condition.high].map((end) =>
    end === null ? "" : formatEstimate(end, condition),
  );
  if (low && high) return `${low} to ${high}`;
  if (low) return `${low} or more`;
  if (high) return `${high} or less`;
  return condition.method === null ? "no interval" : "unbounded";
}

/** Returns the caveat of a check whose direction is only assumed, or an empty text. */
export function assumedGoal({ is_goal_assumed, goal }: CheckRecord): string {
  return is_goal_assumed ? `assuming that ${goal === "min" ? "lower" : "higher"} is better` : "";
}

/** Formats two scores of one example, with all digits if rounding would hide their difference. */
export function formatScores(baseline: number | null, candidate: number | null): [string, string] {
  const both = (round: (score: number) => number): [string, string] => {
    const show = (score: number | null) => (score === null ? "no answer" : withMinus(String(round(score))));
    return [show(baseline), show(candidate)];
  };
  const rounded = both((score) => Number(plain(score)));
  return rounded[0] === rounded[1] ? both((score) => score) : rounded;
}

/** Lists the evidence behind a condition's verdict, without the number of examples if that is `shownCount`. */
export function evidence(condition: ConditionRecord, shownCount?: number | null): string[] {
  const { n, clusters, left_out, discordant } = condition;
  const baseline = baselineRole(condition);
  const needed = condition.examples_needed ?? 0;
  return [
    n > 0 && (n !== shownCount || clusters !== null) && plural(n, "example") + (clusters === null ? "" : ` in ${plural(clusters, "cluster")}`),
    left_out > 0 && `${left_out} excluded`,
    needed > n && `about ${plural(needed, "example")} in all would decide it`,
    discordant && `only the candidate is right on ${discordant[0]}, only the ${baseline} on ${discordant[1]}`,
  ].filter((part) => typeof part === "string");
}

/** Lists each seed's value, and the estimate of the first seed's model. */
export function seedFigures(condition: ConditionRecord): string[] {
  if (!condition.seeds) return [];
  const { baseline, candidate, first } = condition.seeds;
  const bySeed = (role: string, values: number[]) => values.length > 0 && `${role} by seed: ${values.map((value) => formatValue(value, condition.is_share)).join(", ")}`;
  return [
    bySeed(baselineRole(condition), baseline),
    bySeed("candidate", candidate),
    first && `first seed by itself: ${formatEstimate(first.estimate, condition)}, ${first.is_met ? "met" : "not met"}`,
  ].filter((part) => typeof part === "string");
}

/** Lists a condition's power, and its statistical methods by their codes. */
export function methods(condition: ConditionRecord): string[] {
  const { test, detectable, method } = condition;
  return [
    detectable !== null && `can detect ${formatSize(detectable, condition.is_share)} at 80% power`,
    method !== null && `${formatExact(condition.level, true, false)} interval by ${method}`,
    test && `${test.name} ${test.p < 0.0001 ? "p < 0.0001" : `p = ${test.p.toFixed(4)}`}`,
  ].filter((part) => typeof part === "string");
}
