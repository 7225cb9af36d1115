import assert from "node:assert/strict";
import { test } from "node:test";
import { restoreFloats, sortKeys } from "./decode";

test("maps have one order", () => {
  assert.equal(JSON.stringify(sortKeys([{ params: { lr: "1", batch: "2" }, git: null }])), '[{"git":null,"params":{"batch":"2","lr":"1"}}]');
});

test("NaN becomes a number in numeric fields only", () => {
  const message = { summary: { params: { lr: "NaN" }, metrics: { loss: "NaN" } }, curves: [{ name: "NaN", values: [1, "-Infinity"] }] };
  assert.deepEqual(restoreFloats("ComparedRun", message), {
    summary: { params: { lr: "NaN" }, metrics: { loss: NaN } },
    curves: [{ name: "NaN", values: [1, -Infinity] }],
  });
});
