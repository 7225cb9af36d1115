import assert from "node:assert/strict";
import { test } from "node:test";

import type { Deployment, Revision, Rollout } from "../../api/types";
import { lastDayCurves } from "./lastDay";
import { bucketLabel, latencyBuckets, percentileBucket } from "./latency";
import { successLabel } from "./outcomes";
import { defaultTarget, modelsToMark, rollbackTargets } from "./rollout";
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

test("no revision is a target while a rollback's target starts", () => {
  const revisions = ["retired", "serving", "starting"].map((state, at) => ({ number: at + 1, state }));

  assert.deepEqual(rollbackTargets({ revisions, serving_revision: 2, rolling_back_from: 2 } as Deployment), []);
});

test("a restart cannot be rolled back to the revision that it restarts", () => {
  const revisions = ["retired", "retired", "rolled_back", "serving"].map((state, at) => ({ number: at + 1, state, restarts: at === 3 ? 2 : 0 }));

  assert.deepEqual(rollbackTargets({ revisions, serving_revision: 4 } as Deployment).map((it) => it.number), [1]);
});

test("a rollback marks the models of the releases that it skips", () => {
  const revision = (number: number, state: string) => ({ number, state, model: "digits", model_version: number, model_root: `root ${number}` }) as Revision;
  const [first, previous, live] = [revision(1, "retired"), revision(4, "warm"), revision(5, "serving")];
  const deployment = { revisions: [first, revision(2, "retired"), revision(3, "failed"), previous, live] } as Deployment;
  assert.deepEqual(modelsToMark(deployment, live, first), ["digits@2", "digits@4", "digits@5"]);
  assert.deepEqual(modelsToMark(deployment, live, previous), ["digits@5"]);
});
