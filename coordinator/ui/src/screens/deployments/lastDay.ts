// Turns the leader's samples of the last day into curves.

import type { DeploymentTraffic, Revision } from "../../api/types";
import { failedRatio, total } from "./outcomes";
import { p95Bound, type TrafficCurves } from "./traffic";

const DAY_MS = 86_400_000;

/** Returns each revision's curves, in requests per period. A period without a sample had no requests. */
export function lastDayCurves({ period_ms, samples }: DeploymentTraffic, nowMs: number): Map<number, TrafficCurves> {
  const [first, last] = [samples[0], samples.at(-1)];
  if (!first || !last || !(period_ms > 0)) return new Map();

  // The browser's clock may be wrong, so it only extends the curves, by at most a day.
  const endMs = Math.min(Math.max(last.start_ms, nowMs), last.start_ms + DAY_MS);
  const atMs = Array.from({ length: Math.floor((endMs - first.start_ms) / period_ms) + 1 }, (_, at) => first.start_ms + at * period_ms);

  const revisions = [...new Set(samples.map((it) => it.revision))].sort((a, b) => a - b);
  return new Map(revisions.map((revision) => {
    const byStart = new Map(samples.filter((it) => it.revision === revision).map((it) => [it.start_ms, it]));
    const periods = atMs.map((ms) => byStart.get(ms) ?? { outcomes: {}, latency_ms: {} });
    const curves: TrafficCurves = {
      atMs,
      // Gateways of release 0.2.0 report no outcomes.
      requests: periods.map((it) => total(it.outcomes) || total(it.latency_ms)),
      failedRatio: periods.map((it) => failedRatio(it.outcomes)),
      p95Ms: periods.map((it) => p95Bound(it.latency_ms)),
    };
    return [revision, curves];
  }));
}

/** Adds up the samples of one revision, or of all. */
export function lastDayTotals({ samples }: DeploymentTraffic, revision?: number): Pick<Revision, "requests" | "outcomes" | "latency_ms"> {
  const sum = (field: "outcomes" | "latency_ms") => {
    const sums: Record<string, number> = {};
    for (const [key, count] of samples.filter((it) => revision === undefined || it.revision === revision).flatMap((it) => Object.entries(it[field]))) sums[key] = (sums[key] ?? 0) + count;
    return sums;
  };
  const [outcomes, latency_ms] = [sum("outcomes"), sum("latency_ms")];
  return { requests: total(outcomes) || total(latency_ms), outcomes, latency_ms };
}
