import assert from "node:assert/strict";
import { test } from "node:test";
import { metricPanels } from "../../charts/panels";
import { testCurve, testRun } from "../../charts/testing";
import { comparedMetrics, describeChanges } from "./table";

const ITEMS = [
  testRun("a-1", [testCurve("loss", [1, 5], { lower_is_better: true }), testCurve("lr", [9, 1])]),
  testRun("b-1", [testCurve("loss", [4, 3], { lower_is_better: true })]),
];

function summary(statistic: "last" | "best") {
  return comparedMetrics(ITEMS, statistic).map(({ key, values, winner }) => [key, values, winner]);
}

test("a metric has a winner only if its direction is known", () => {
  assert.deepEqual(summary("last"), [["loss", [5, 3], 3], ["lr", [1, undefined], undefined]]);
  assert.deepEqual(summary("best"), [["loss", [1, 3], 1], ["lr", [1, undefined], undefined]]);
});

test("shards are paired and labelled by name, whatever their position", () => {
  const shard = (label: string, index: number, loss: number) => testCurve("loss", [loss], { key: `embed[shard=${label}]:loss`, task: `a-1/embed[${index}]`, label });
  const items = [testRun("a-1", [shard("cats", 0, 1), shard("dogs", 1, 2)]), testRun("a-2", [shard("birds", 0, 3), shard("cats", 1, 4)])];
  assert.deepEqual(comparedMetrics(items, "last").map(({ values }) => values), [[undefined, 3], [1, 4], [2, undefined]]);
  const labels = metricPanels(items)[0]?.curves.map(({ label }) => label);
  assert.deepEqual(labels, ["a-1 embed[shard=cats]", "a-1 embed[shard=dogs]", "a-2 embed[shard=birds]", "a-2 embed[shard=cats]"]);
});

test("a chart's figure is the task's last report, which is ahead of its curve", () => {
  const item = testRun("a-1", [testCurve("loss", [3, 2])]);
  item.summary!.metrics = { loss: 1 };
  assert.equal(metricPanels([item])[0]?.curves[0]?.latest, 1);
});

test("a comparison names the code and the data that differ", () => {
  const same = { run: "b-1", base_run: "a-1", files: [], file_count: 0, code_note: "", inputs: [], input_count: 0 };
  const files = [{ path: "train.py", change: "changed", diff: "", diff_note: "" }];
  const inputs = [{ stage: "train", name: "data", before: "dataset://wine@1", after: "dataset://wine@2" }];
  assert.deepEqual(describeChanges(same), ["The same code", "The same inputs"]);
  assert.deepEqual(describeChanges({ ...same, files, file_count: 3, inputs, input_count: 1 }), [
    "Code: train.py (changed), and 2 more files",
    "Input data of train: dataset://wine@1 → dataset://wine@2",
  ]);
});
