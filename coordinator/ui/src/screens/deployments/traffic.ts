// Turns readings of the gateways' counters into rates.

import type { Revision } from "../../api/types";
import { latencyBuckets, percentileBucket } from "./latency";
import { failedRatio, total } from "./outcomes";

/** Gateways report once a second, so a rate over a shorter time would jump. */
const WINDOW_MS = 10_000;
/** Readings that are further apart leave a gap, as when the page was hidden. */
const GAP_MS = 30_000;

export interface CounterReading extends Pick<Revision, "requests" | "errors" | "outcomes" | "latency_ms"> {
  atMs: number;
}

/** Values over time. Unknown values are NaN. */
export interface TrafficCurves {
  atMs: number[];
  /** Per second or per period. */
  requests: number[];
  failedRatio: number[];
  p95Ms: number[];
}

/** Returns whether a gateway reports on the revision now. Otherwise its counters are only the last stored ones. */
export function isReported(revision: Revision): boolean {
  return Object.keys(revision.latency_ms).length > 0 || revision.replicas.some((it) => it.ready);
}

/** Returns the upper bound of the bucket that holds the 95th percentile, or the last bound if it lies beyond. */
export function p95Bound(histogram: Record<string, number>): number {
  const p95 = percentileBucket(latencyBuckets(histogram), 95);
  return p95 ? (p95.upToMs === Infinity ? p95.aboveMs : p95.upToMs) : NaN;
}

/** Returns the curves of a revision's readings, in requests per second. */
export function trafficRates(readings: CounterReading[]): TrafficCurves {
  const rates: TrafficCurves = { atMs: [], requests: [], failedRatio: [], p95Ms: [] };
  let window: CounterReading[] = [];
  for (const reading of readings) {
    const last = window.at(-1);
    if (last && (reading.atMs - last.atMs > GAP_MS || hasRestarted(last, reading))) window = [];
    while (window[1] && reading.atMs - window[1].atMs >= WINDOW_MS) window.shift();
    const [first] = window;
    window.push(reading);

    const latency = first ? growth(first.latency_ms, reading.latency_ms) : {};
    // After a gateway's restart, `requests` stays at its stored value for a while.
    const requests = first ? Math.max(reading.requests - first.requests, total(latency)) : NaN;
    // Gateways of release 0.2.0 report only errors.
    const failed = (from: CounterReading) =>
      total(reading.outcomes) > 0 ? failedRatio(growth(from.outcomes, reading.outcomes)) : requests > 0 ? Math.min(1, (reading.errors - from.errors) / requests) : NaN;

    rates.atMs.push(reading.atMs);
    rates.requests.push(first ? (requests * 1000) / (reading.atMs - first.atMs) : NaN);
    rates.failedRatio.push(first ? failed(first) : NaN);
    rates.p95Ms.push(p95Bound(latency));
  }
  return rates;
}

function growth(from: Record<string, number>, to: Record<string, number>): Record<string, number> {
  return Object.fromEntries(Object.entries(to).map(([key, count]) => [key, count - (from[key] ?? 0)]));
}

function hasRestarted(from: CounterReading, to: CounterReading): boolean {
  const counts = [growth(from.latency_ms, to.latency_ms), growth(from.outcomes, to.outcomes)].flatMap((it) => Object.values(it));
  return to.requests < from.requests || to.errors < from.errors || counts.some((count) => count < 0);
}
