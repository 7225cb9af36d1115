// Turns readings of the gateways' counters into rates.

import type { Revision } from "../../api/types";
import { latencyBuckets, percentileBucket } from "./latency";

/** Gateways report once a second, so a rate over a shorter time would jump. */
const WINDOW_MS = 10_000;
/** Readings that are further apart leave a gap, as when the page was hidden. */
const GAP_MS = 30_000;

export interface CounterReading extends Pick<Revision, "requests" | "errors" | "latency_ms"> {
  atMs: number;
}

/** Values over time. Unknown values are NaN. */
export interface TrafficRates {
  atMs: number[];
  requestsPerSecond: number[];
  errorRatio: number[];
  /** The upper bound of the bucket that holds the 95th percentile, or the last bound if it lies beyond. */
  p95Ms: number[];
}

/** Returns whether a gateway reports on the revision now. Otherwise its counters are only the last stored ones. */
export function isReported(revision: Revision): boolean {
  return Object.keys(revision.latency_ms).length > 0 || revision.replicas.some((it) => it.ready);
}

export function trafficRates(readings: CounterReading[]): TrafficRates {
  const rates: TrafficRates = { atMs: [], requestsPerSecond: [], errorRatio: [], p95Ms: [] };
  let window: CounterReading[] = [];
  for (const reading of readings) {
    const last = window.at(-1);
    if (last && (reading.atMs - last.atMs > GAP_MS || hasRestarted(last, reading))) window = [];
    while (window[1] && reading.atMs - window[1].atMs >= WINDOW_MS) window.shift();
    const [first] = window;
    window.push(reading);
    const buckets = latencyBuckets(first ? latencyGrowth(first, reading) : {});
    const responses = buckets.reduce((sum, it) => sum + it.count, 0);
    // After a gateway's restart, `requests` stays at its stored value for a while.
    const requests = first ? Math.max(reading.requests - first.requests, responses) : NaN;
    const p95 = percentileBucket(buckets, 95);
    rates.atMs.push(reading.atMs);
    rates.requestsPerSecond.push(first ? (requests * 1000) / (reading.atMs - first.atMs) : NaN);
    rates.errorRatio.push(first && requests > 0 ? Math.min(1, (reading.errors - first.errors) / requests) : NaN);
    rates.p95Ms.push(p95 ? (p95.upToMs === Infinity ? p95.aboveMs : p95.upToMs) : NaN);
  }
  return rates;
}

function latencyGrowth(from: CounterReading, to: CounterReading): Record<string, number> {
  return Object.fromEntries(Object.entries(to.latency_ms).map(([bound, count]) => [bound, count - (from.latency_ms[bound] ?? 0)]));
}

function hasRestarted(from: CounterReading, to: CounterReading): boolean {
  return to.requests < from.requests || to.errors < from.errors || Object.values(latencyGrowth(from, to)).some((count) => count < 0);
}
