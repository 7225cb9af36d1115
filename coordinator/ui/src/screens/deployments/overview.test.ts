import assert from "node:assert/strict";
import { test } from "node:test";

import type { Deployment, Release, UsageResponse } from "../../api/types";
import { lastDayTotals } from "./lastDay";
import { describeFailures } from "./outcomes";
import { chosenTab } from "./tabs";
import { formatTokens } from "./tokens";
import { newestPoints, releaseTrends } from "./trend";
import { includesTraffic, usageOf, usageStart } from "./usage";

const deployment = (fields: object) => ({ state: "serving", revisions: [], pins: [], ...fields }) as unknown as Deployment;
const release = (state: string, value: number, metric = "f1") => ({ state, metrics: ["overall", "slices"].map((check) => ({ check, metric, value })) }) as Release;

test("a trend has the releases that went out, and keeps the live one in view", () => {
  const [trend, ...others] = releaseTrends([release("rejected", 5), release("rolled_back", 4), release("rolled_back", 3), release("live", 2), release("replaced", 1, "loss")], release("live", 2).metrics);
  assert.ok(trend);
  assert.deepEqual(others, []);
  assert.deepEqual(trend.points.map((it) => it.value), [undefined, 2, 3, 4]);
  assert.deepEqual(newestPoints(trend, 2).map((it) => it.value), [2, 4]);
});

test("the score is the coordinator's, also after a hotfix", () => {
  const measured = release("replaced", 1);
  const releases = [{ ...release("live", 0), metrics: [] }, measured];
  assert.deepEqual([measured.metrics, []].map((scores) => releaseTrends(releases, scores)[0]?.score), [1, undefined]);
});

test("requests and tokens are the deployment's sums in the usage report", () => {
  const items = [["p", "chat"], ["p", "chat"], ["p", "other"], ["q", "chat"]].map(([project, deployment]) => ({ project, deployment, requests: 3, prompt_tokens: 5, completion_tokens: 7, uncounted_answers: 0 }));
  const chat = deployment({ project: "p", name: "chat" });
  assert.deepEqual(usageOf({ requests: { items } } as UsageResponse, chat), { requests: 6, prompt_tokens: 10, completion_tokens: 14, uncounted_answers: 0 });
  assert.equal(usageOf({} as UsageResponse, chat), undefined);
  assert.equal(usageStart(Date.parse("2026-03-31T15:00Z")), Date.parse("2026-03-01T00:00Z"));
});

test("a link without a tab leads to what it names", () => {
  const queries = ["traffic=live", "revision=2", "releases=all", "history=all", "tab=events&revision=2", "tab=other"];
  assert.deepEqual(queries.map((it) => chosenTab(new URLSearchParams(it))), ["", "revisions", "releases", "events", "events", ""]);
});

test("the last day's totals are those of one revision, or of all", () => {
  const samples = [1, 2, 2].map((revision) => ({ revision, start_ms: 0, outcomes: { success: 4, client_error: 1, abandoned: 0 }, latency_ms: { 5: 5 } }));
  const { requests, outcomes, latency_ms } = lastDayTotals({ period_ms: 1, samples }, 2);
  assert.deepEqual([requests, describeFailures(outcomes), latency_ms], [10, "2 got a 4xx", { 5: 10 }]);
  assert.equal(lastDayTotals({ period_ms: 1, samples }).requests, 15);
});

test("a sum of tokens says when answers are missing from it", () => {
  const format = (sum: number, uncounted_answers: number) => formatTokens(sum, { uncounted_answers });
  assert.deepEqual([format(1200, 0), format(7, 1), format(0, 1)], ["1,200", "over 7", "unknown"]);
});

test("a usage report without the first requests is not shown", () => {
  const includes = (requests: number, success: number) => includesTraffic({ requests }, { outcomes: { success } });
  assert.deepEqual([includes(0, 5), includes(5, 5), includes(0, 0)], [false, true, true]);
});
