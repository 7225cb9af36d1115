import assert from "node:assert/strict";
import { test } from "node:test";

import type { Deployment, Run } from "../../api/types";
import { byUrgency } from "../deployments/status";
import { awaitsOwnDecision, experimentLabel, findDecisions, gateChangeCandidates, gatesBefore } from "./decisions";
import { countStates, describeProblems } from "./production";

const run = (name: string, fields: object) => ({ name, stages: [], ...fields }) as unknown as Run;
const deployment = (name: string, fields: object = {}) => ({ name, state: "serving", health: "healthy", revisions: [], findings: [], ...fields }) as unknown as Deployment;
const gate = { name: "gate", kind: "gate", state: "running", reason_kind: "awaits_approver" };

test("each kind of decision is found once, with its role", () => {
  const waiting_release = { role: "admin" };
  const deployments = [
    deployment("a", { waiting_release }),
    deployment("b", { rollout: { awaits_approval: true, step: 1, steps: [{ approval: "submitter" }] } }),
    deployment("rolling", { waiting_release, rollout: {} }),
  ];
  const fork = run("fork-1", { trigger: { awaits_approval: true } });
  const active = [fork, run("x-1", { stages: [gate, { ...gate, name: "second" }, { name: "serve", approval: { state: "waiting", role: "admin" } }] })];
  const found = findDecisions(deployments, active, [fork, run("pr-1", { trigger: { awaits_gate_approval: true } })]);
  assert.deepEqual(found.map((it) => `${it.kind} ${it.role}`), [
    "release admin", "rollout submitter", "gate operator", "gate operator", "stage admin", "pull_request operator", "pull_request operator",
  ]);
});

test("a run behind a waiting one has no decision of its own", () => {
  const waits = [{ waiting_for: "" }, { waiting_for: "x-1" }, { waiting_for: "an operator", trigger: { awaits_approval: true } }];
  assert.deepEqual(waits.map((fields) => awaitsOwnDecision(run("x-2", { awaits_person: true, ...fields }))), [true, false, true]);
});

test("only a pull request's newest run can need approval of its gates", () => {
  const pull = (name: string, pull_request: number, changed_gates: string[], repeats = "") => run(name, { repeats, trigger: { pull_request, changed_gates, changed_tests: [] } });
  const runs = [pull("x-4", 2, ["gate"], "x-2"), pull("x-3", 1, []), pull("x-2", 2, ["gate"]), pull("x-1", 1, ["gate"])];
  assert.deepEqual(gateChangeCandidates(runs).map((it) => it.name), ["x-2"]);
});

test("the worst deployment comes first and is named", () => {
  const found = (name: string, status: string, level: string) => deployment(name, { status, findings: [{ level }] });
  const all = [found("a", "asleep", "note"), found("eu", "healthy", "warn"), found("us", "needs_rollback", "fail"), found("d", "down", "fail")];
  assert.deepEqual(byUrgency(all).map((it) => it.name), ["us", "d", "eu", "a"]);
  assert.deepEqual([2, 3, 4].map((count) => describeProblems(all.slice(0, count))), ["", "us: needs rollback", "us: needs rollback, and 1 other has a problem"]);
});

test("an experiment is marked, and so is one that releases", () => {
  const runs = [{ experiment: "" }, { experiment: "branch idea", no_promote: "an experiment" }, { experiment: "branch idea", no_promote: "" }];
  assert.deepEqual(runs.map((fields) => experimentLabel(run("x-1", fields))), ["", "experiment", "experiment that releases"]);
  assert.equal(experimentLabel(run("x-2", { experiment: "", no_promote: "it repeats x-1" })), "does not release");
});

test("the summary counts each state", () => {
  assert.equal(countStates("deployment", ["healthy", "published", "healthy"]), "2 deployments healthy, 1 published");
});

test("a stage's evidence is the gates that it needs", () => {
  const stages = [...["a", "b"].map((name) => ({ name, kind: "gate", needs: [] })), { name: "staging", needs: ["a"] }, { name: "serve", needs: ["staging"] }];
  assert.deepEqual(gatesBefore(run("x-1", { stages }), "serve"), ["a"]);
});
