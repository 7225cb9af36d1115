import assert from "node:assert/strict";
import { test } from "node:test";

import { aliasMoves } from "../models/aliasMoves";
import type { Event, GateView } from "../../api/types";
import { intervalAxis } from "./axis";
import { distinctFileColumns, exampleColumns, fileColumns, recordedDiff } from "./changes";
import { evidence, formatInterval, formatScores, methods, seedFigures } from "./figures";
import { gateWarnings } from "./notes";
import { describeOutcome } from "./outcome";
import { baselineLabel, conditionGroups, parseRecord, type CheckRecord, type ConditionRecord, type DecisionRecord } from "./record";

function condition(fields: Partial<ConditionRecord>): ConditionRecord {
  return {
    kind: "margin", slice: null, bound: 0.02, verdict: "pass", is_share: true, n: 300, left_out: 0, clusters: null,
    candidate: 0.9, champion: 0.9, estimate: 0, low: -0.01, high: 0.01, level: 0.9, method: "newcombe-10/1",
    discordant: null, test: null, detectable: null, examples_needed: null, reason: "", ...fields,
  };
}

function check(conditions: Partial<ConditionRecord>[], fields: Partial<CheckRecord> = {}): CheckRecord {
  const all = conditions.map(condition);
  return { name: "main", metric: "accuracy", stat: "mean", goal: "max", on_fail: "reject", verdict: all[0]?.verdict ?? null, conditions: all, ...fields };
}

function record(checks: CheckRecord[], fields: Partial<DecisionRecord> = {}): DecisionRecord {
  const side = (label: string) => ({ label, set_digest: "set", examples: 300, error_rows: 0 });
  return {
    format: 3, verdict: checks[0]?.verdict ?? "cannot_test", reasons: [], spec: { checks: [{ name: "main", by: "clinic" }] },
    candidate: side("pets-2"), champion: side("pets@1"), champion_broken: null, anchor: null, anchor_broken: null, checks, ...fields,
  };
}

const LATENCY = { metric: "latency_ms", stat: "p95", goal: "min" } as const;

test("the failing side follows the bound, and for a margin the goal", () => {
  const cases = [["margin", "max", -0.02, 0], ["margin", "min", 0.02, 1], ["anchor_margin", "min", 0.02, 1], ["min", "min", 0.02, 0], ["max", "max", 0.02, 1]] as const;
  for (const [kind, goal, threshold, isRight] of cases) {
    const axis = intervalAxis([condition({ kind })], goal);
    assert.equal(axis.threshold, threshold);
    assert.deepEqual(axis.failing, isRight ? [axis.position(threshold), 100] : [0, axis.position(threshold)]);
  }
});

test("an axis holds every finite figure, also when they are equal or missing", () => {
  const cases: Partial<ConditionRecord>[] = [
    { bound: 0, low: 0, high: 0 },
    { kind: "max", is_share: false, bound: 50, estimate: 50, low: 31, high: null },
    { kind: "min", is_share: false, bound: -3e-9, estimate: -3e-9, low: null, high: null },
    { kind: "min", bound: 0.5, estimate: 1, low: 0.97, high: 1 },
  ];
  for (const it of cases.map(condition)) {
    const axis = intervalAxis([it], "max");
    for (const value of [it.low, it.estimate, it.high, axis.threshold, ...axis.ticks].filter((value) => value !== null)) {
      assert.ok(axis.position(value) > 0 && axis.position(value) < 100, `${value} in ${JSON.stringify(it)}`);
    }
    assert.ok(axis.ticks.length > 0 && (!it.is_share || axis.ticks.every((tick) => tick <= 1)));
  }
});

test("intervals say which end is missing", () => {
  const text = (fields: Partial<ConditionRecord>) => formatInterval(condition(fields));
  assert.deepEqual(
    [text({}), text({ high: null }), text({ low: null }), text({ low: null, high: null }), text({ low: null, high: null, method: null })],
    ["−1.00 pt to +1.00 pt", "−1.00 pt or more", "+1.00 pt or less", "unbounded", "no interval"],
  );
  assert.deepEqual([formatScores(1, null), formatScores(0.25, 0.2500001)], [["1", "no answer"], ["0.25", "0.2500001"]]);
});

test("slices are grouped by bound, the worst first", () => {
  const slices = check([{ slice: "a", estimate: -1 }, { kind: "max", slice: "a" }, { slice: "b", estimate: 3 }, { slice: "c", verdict: "inconclusive" }], LATENCY);
  assert.deepEqual(conditionGroups(slices).map((group) => group.map((it) => it.slice)), [["c", "b", "a"], ["a"]]);
});

test("a newer or damaged record is not interpreted", () => {
  assert.ok(parseRecord(JSON.stringify(record([]))));
  for (const json of ["", "null", "{}", JSON.stringify(record([], { format: 4 }))]) assert.equal(parseRecord(json), undefined);
});

test("the record's own examples stand in for expired results", () => {
  const counts = { worse: 9, better: 0, same: 1, left_out: 0 };
  const worst = [{ id: "e1", champion: 1, candidate: null, cells: ["why?", "x"] }];
  const scores = [{ score: "correct", goal: "max" as const, is_share: true, checks: ["main"], counts, worst, slices: [] }];
  const diff = recordedDiff(record([check([{}])], { changes: { scores, columns: ["question", "__proto__"] } }), "main");
  assert.deepEqual([diff?.counts, diff?.items[0]?.candidate.score], [counts, null]);
  assert.deepEqual(exampleColumns(diff?.items ?? [], "correct"), ["question", "__proto__"]);
});

test("an alias's moves end at its present version", () => {
  const moved = (subject: string, at_ms: number, version: string) => ({ kind: "alias.moved", subject, at_ms, attributes: { version } }) as unknown as Event;
  const events = [moved("m@best", 1, "1"), moved("m@best.eu", 2, "9"), moved("m@best", 3, ""), moved("m@best", 5, "2")];
  const alias = { name: "best", version: 2, protected: true, moved_ms: 5, revision: 7, pending: false, live_undeployed: false, rollback_version: 0, owner: "" };
  assert.deepEqual(aliasMoves("m", alias, events).map((move) => move.version), [1, undefined, 2]);
  assert.deepEqual(aliasMoves("m", alias, []), [{ atMs: 5, version: 2 }]);
});

test("a gate that leaves its alias in place does not read as promoted", () => {
  for (const decision of ["passed", "approved"]) {
    const gate = { decision, verdict: "pass", reason: "", objections: [] as string[], not_promoted: "pets@champion stays" } as GateView;
    assert.match(describeOutcome(gate, true), /It is not promoted: pets@champion stays\.$/);
  }
});

test("the page names a stage as the baseline, and an override", () => {
  assert.match(evidence(condition({ is_against_stage: true, discordant: [1, 2] })).join(), /only the baseline on 2/);

  const overridden = { principal: "ada", reason: "a leak" };
  const gate: Partial<GateView> = { decision: "approved", overridden, objections: [], reason: "a leak", no_promote: "", not_promoted: "" };
  assert.equal(describeOutcome(gate as GateView, true), "ada overrode the rejection: “a leak”.");
});

test("method codes are apart from the evidence and the seeds", () => {
  const seeded = condition({ method: "newcombe-10/1", seeds: { baseline: [], candidate: [0.9, 0.8], first: null } });
  assert.doesNotMatch(evidence(seeded).join(), /newcombe/);
  assert.match(methods(seeded).join(), /interval by newcombe-10\/1/);
  assert.deepEqual(seedFigures(seeded), ["candidate by seed: 90.00%, 80.00%"]);
});

test("a champion that could not be evaluated joins the coordinator's warnings", () => {
  const warnings = gateWarnings({ warnings: ["rolled back"] } as GateView, record([], { champion_broken: "exit status 1", anchor_broken: null }));
  assert.deepEqual(warnings, ["rolled back", "The champion could not be evaluated: exit status 1"]);
});

test("a file column is shared only if both models have the same content", () => {
  const [one, two, gone] = [{ path: "a.png", source: "1" }, { path: "a.png", source: "2" }, { path: "a.png", missing: "expired" }];
  const baseline = { score: 1, columns: {}, files: { mask: one, half: gone, input: one, none: gone } };
  const candidate = { score: 0, columns: {}, files: { mask: two, half: two, input: one, none: gone } };
  assert.deepEqual(fileColumns([{ id: "a", change: "worse", baseline, candidate }]), [
    { name: "input", isShared: true, missing: undefined },
    { name: "none", isShared: true, missing: "expired" },
    { name: "mask", isShared: false, missing: undefined },
    { name: "half", isShared: false, missing: undefined },
  ]);
});

test("an anchor that is the champion is shown only where its margin is tighter", () => {
  const kinds = (bound: number, label: string) => {
    const judged = record([check([{}, { kind: "anchor_margin", bound }])], { anchor: { label, set_digest: "set", examples: 300, error_rows: 0 } });
    return parseRecord(JSON.stringify(judged))?.checks[0]?.conditions.length;
  };
  assert.deepEqual([kinds(0.03, "pets@1"), kinds(0.01, "pets@1"), kinds(0.03, "pets@0")], [1, 2, 2]);
});

test("a check is explained with its own anchor", () => {
  const stopped = check([{}, { kind: "anchor_margin", bound: 0.03, verdict: "fail", estimate: -0.06, low: -0.07, high: -0.05 }], { verdict: "fail" });
  const further_anchors = [{ checks: [stopped.name], anchor: { label: "pets@0", set_digest: "set", examples: 300, error_rows: 0 }, anchor_broken: null }];
  const judged = record([stopped], { verdict: "fail", further_anchors });
  const parsed = parseRecord(JSON.stringify({ ...judged, anchor: judged.champion }));
  assert.equal(parsed && baselineLabel(parsed, "anchor_margin", stopped.name), "pets@0");
});

test("an example's data that released results lack is no difference, and comes first", () => {
  const files = { "example.path": { path: "a.png", source: "file:1" } };
  const candidate = { score: 0, columns: { answer: "b", cut: "x", "example.text": "t" }, files };
  const examples = [{ id: "1", change: "worse" as const, baseline: { score: 1, columns: { answer: "a", cut: "x" } }, candidate }];
  assert.deepEqual(exampleColumns(examples, "correct"), ["example.text", "cut", "answer"]);
  assert.equal(fileColumns(examples)[0]?.isShared, true);
});

test("a column that only repeats the example's file name is left out", () => {
  const side = (guess: string) => ({ score: 0, columns: { source: "data/test/cats/7.png", label: "7", guess } });
  for (const id of ["7", "cats/7.png"]) {
    assert.deepEqual(exampleColumns([{ id, change: "worse", baseline: side("cat"), candidate: side("dog") }], "correct"), ["label", "guess"]);
  }
});

test("a file that two columns name is shown once", () => {
  const file = { path: "a.png", source: "1" };
  const side = { score: 1, columns: {}, files: { id: file, image: file, mask: { path: "b.png", source: "2" } } };
  const examples = [{ id: "a.png", change: "worse" as const, baseline: side, candidate: side }];
  assert.deepEqual(distinctFileColumns(examples, fileColumns(examples)).map((it) => it.name), ["id", "mask"]);
});
