import assert from "node:assert/strict";
import { test } from "node:test";

import type { Rollout } from "../../api/types";
import { lastDayCurves } from "./lastDay";
import { bucketLabel, latencyBuckets, percentileBucket } from "./latency";
import { successLabel } from "./outcomes";
import { promoterRole } from "./rolloutSteps";
import { trafficRates } from "./traffic";

test("a percentile is its bucket, and unknown without responses", () => {
  const label = (histogram: Record<string, number>, percent: number) => {
    const bucket = percentileBucket(latencyBuckets(histogram), percent);
    return bucket && bucketLabel(bucket);
  };
  const histogram = { 4294967295: 1, 10000: 0, 20: 4, 5: 95 };
  assert.deepEqual([50, 95, 99, 100].map((percent) => label(histogram, percent)), ["≤ 5 ms", "≤ 5 ms", "≤ 20 ms", "> 10 s"]);
  assert.deepEqual([label({}, 50), label({ 5: 0 }, 50)], [undefined, undefined]);
});

test("rates are unknown at the start, after a restart and after a pause", () => {
  const reading = (seconds: number, requests: number, errors: number, responses = requests) => ({ atMs: seconds * 1000, requests, errors, outcomes: {}, latency_ms: { 5: responses } });
  const rates = trafficRates([reading(0, 100, 0), reading(10, 200, 10), reading(20, 200, 10), reading(30, 200, 10, 0), reading(40, 200, 10, 50), reading(99, 900, 10)]);
  assert.deepEqual(rates.requests, [NaN, 10, 0, NaN, 5, NaN]);
  assert.deepEqual(rates.failedRatio, [NaN, 0.1, NaN, NaN, 0, NaN]);
  assert.deepEqual(rates.p95Ms, [NaN, 5, NaN, NaN, 5, NaN]);
});

test("requests that end in a client error do not end well", () => {
  const reading = (seconds: number, client_error: number) => ({ atMs: seconds * 1000, requests: client_error, errors: 0, outcomes: { success: 0, client_error }, latency_ms: {} });
  assert.deepEqual(trafficRates([reading(0, 0), reading(10, 85)]).failedRatio, [NaN, 1]);
  assert.deepEqual([successLabel({ client_error: 85 }), successLabel({ success: 99_999, abandoned: 1 }), successLabel({ success: 3 })], ["0%", "99.9%", "100%"]);
});

test("the last day has no requests in the periods that are left out", () => {
  const sample = (start_ms: number, revision: number, success: number, server_error: number) => ({ start_ms, revision, outcomes: { success, server_error }, latency_ms: { 5: success } });
  const traffic = { period_ms: 300_000, samples: [sample(0, 1, 3, 1), sample(600_000, 2, 8, 0)] };
  const curves = lastDayCurves(traffic, 910_000);
  assert.deepEqual(curves.get(1), { atMs: [0, 300_000, 600_000, 900_000], requests: [4, 0, 0, 0], failedRatio: [0.25, NaN, NaN, NaN], p95Ms: [5, NaN, NaN, NaN] });
  assert.deepEqual(curves.get(2)?.requests, [0, 0, 8, 0]);
  assert.deepEqual([-1e12, 1e12].map((nowMs) => lastDayCurves(traffic, nowMs).get(1)?.atMs.length), [3, 291]);
  assert.equal(lastDayCurves({ period_ms: 300_000, samples: [] }, 0).size, 0);
});

test("a submitter may promote only when that approval is due", () => {
  const role = (approval: string, awaits_approval: boolean, paused_by = "") => promoterRole({ steps: [{ approval }], step: 1, awaits_approval, paused_by } as Rollout);
  assert.deepEqual([role("submitter", true), role("submitter", false), role("submitter", true, "ada")], ["submitter", "operator", "operator"]);
  assert.deepEqual([role("", false), role("admin", false)], ["operator", "admin"]);
});
