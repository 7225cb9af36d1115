// Reads the counts of how requests ended.

import { entryOf, formatCount } from "../../format";

const FAILURE_NAMES = { server_error: "failed", client_error: "got a 4xx", abandoned: "abandoned", unavailable: "found no replica" };

export function total(counts: Record<string, number>): number {
  return Object.values(counts).reduce((sum, count) => sum + count, 0);
}

/** Returns the share of requests with any outcome but success, or NaN if none is known. */
export function failedRatio(outcomes: Record<string, number>): number {
  return (total(outcomes) - (outcomes.success ?? 0)) / total(outcomes);
}

/** Returns the share of requests that succeeded. It rounds down, so that 100% means that none has failed. */
export function successLabel(outcomes: Record<string, number>): string {
  return `${Math.floor(((outcomes.success ?? 0) * 1000) / total(outcomes)) / 10}%`;
}

/** Returns text such as `3 got a 4xx, 1 failed`. Gateways may add outcomes. */
export function describeFailures(outcomes: Record<string, number>): string {
  const failures = Object.entries(outcomes).filter(([outcome, count]) => outcome !== "success" && count > 0);
  return failures.map(([outcome, count]) => `${formatCount(count)} ${entryOf(FAILURE_NAMES, outcome) ?? outcome}`).join(", ");
}
