import assert from "node:assert/strict";
import { test } from "node:test";
import type { ExperimentRun, SearchRunsResponse } from "../../api/types";
import { defaultFields, differingParams, fieldName, parseField, toggleAll, withComparison } from "./fields";

test("any name survives as a field", () => {
  assert.equal(fieldName("metrics", "val/acc"), "metrics.val/acc");
  for (const name of ["a b", 'say "x"', "a<b", "train[2]:loss", "'quoted'"]) {
    assert.deepEqual(parseField(fieldName("params", name)), { kind: "params", name });
  }
  assert.equal(parseField("branch"), undefined);
});

test("a comparison is added once, with quotes where needed", () => {
  const filter = withComparison(withComparison("", "branch", "main"), "params.note", "a and b");
  assert.equal(filter, 'branch = main and params.note = "a and b"');
  assert.equal(withComparison(filter, "branch", "main"), filter);
  assert.equal(withComparison(filter, "params.note", "a and b"), filter);
});

test("no default column is mostly empty", () => {
  const rare = (value: number) => ({ params: { lr: `${value}`, depth: `${value}` }, metrics: { loss: 0, auc: value } });
  const empty = { params: {}, metrics: {} };
  const items = [rare(1), rare(2), { params: { lr: "3" }, metrics: { loss: 0 } }, empty, empty];
  const response = { items, param_names: ["depth", "lr"], metric_names: ["auc", "loss"] } as SearchRunsResponse;
  assert.deepEqual(defaultFields(response), ["params.lr", "metrics.loss"]);
});

test("a parameter that one run lacks differs", () => {
  const runs = [{ params: { lr: "1", seed: "0", extra: "" } }, { params: { lr: "2", seed: "0" } }] as unknown as ExperimentRun[];
  assert.deepEqual(differingParams(runs, ["lr", "seed", "extra", "constructor"]), ["lr", "extra"]);
});

test("selecting or clearing a page keeps the selection on other pages", () => {
  assert.deepEqual(toggleAll(["a", "c"], ["c", "d"]), ["a", "c", "d"]);
  assert.deepEqual(toggleAll(["a", "c", "d"], ["c", "d"]), ["a"]);
});
