import assert from "node:assert/strict";
import { test } from "node:test";

import type { Deployment, Rollout } from "../../api/types";
import { bucketLabel, latencyBuckets, percentileBucket } from "./latency";
import { defaultTarget, rollbackTargets } from "./rollout";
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
  const reading = (seconds: number, requests: number, errors: number, responses = requests) => ({ atMs: seconds * 1000, requests, errors, latency_ms: { 5: responses } });
  const rates = trafficRates([reading(0, 100, 0), reading(10, 200, 10), reading(20, 200, 10), reading(30, 200, 10, 0), reading(40, 200, 10, 50), reading(99, 900, 10)]);
  assert.deepEqual(rates.requestsPerSecond, [NaN, 10, 0, NaN, 5, NaN]);
  assert.deepEqual(rates.errorRatio, [NaN, 0.1, NaN, NaN, 0, NaN]);
  assert.deepEqual(rates.p95Ms, [NaN, 5, NaN, NaN, 5, NaN]);
});

test("a submitter may promote only when that approval is due", () => {
  const role = (approval: string, awaits_approval: boolean, paused_by = "") => promoterRole({ steps: [{ approval }], step: 1, awaits_approval, paused_by } as Rollout);
  assert.deepEqual([role("submitter", true), role("submitter", false), role("submitter", true, "ada")], ["submitter", "operator", "operator"]);
  assert.deepEqual([role("", false), role("admin", false)], ["operator", "admin"]);
});

test("a rollout can return only to a running revision", () => {
  const targets = (...states: string[]) => {
    const revisions = states.map((state, at) => ({ number: at + 1, state }));
    const deployment = { revisions, serving_revision: states.indexOf("serving") + 1 } as Deployment;
    return [rollbackTargets(deployment).map((it) => it.number), defaultTarget(deployment)?.number];
  };
  assert.deepEqual(targets("retired", "rolled_back", "warm", "serving"), [[3, 1], 3]);
  assert.deepEqual(targets("retired", "warm", "serving", "canary"), [[3, 2], 3]);
  assert.deepEqual(targets("retired", "serving", "retired", "failed"), [[1], undefined]);
  assert.deepEqual(targets("failed"), [[], undefined]);
});
