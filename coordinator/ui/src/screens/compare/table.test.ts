import assert from "node:assert/strict";
import { test } from "node:test";
import { testCurve, testRun } from "../../charts/testing";
import { comparedMetrics } from "./table";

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
