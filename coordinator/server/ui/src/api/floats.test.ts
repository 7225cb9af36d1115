import assert from "node:assert/strict";
import { test } from "node:test";
import { restoreFloats } from "./floats";

test("NaN becomes a number in numeric fields only", () => {
  const message = { summary: { params: { lr: "NaN" }, metrics: { loss: "NaN" } }, curves: [{ name: "NaN", values: [1, "-Infinity"] }] };
  assert.deepEqual(restoreFloats("ComparedRun", message), {
    summary: { params: { lr: "NaN" }, metrics: { loss: NaN } },
    curves: [{ name: "NaN", values: [1, -Infinity] }],
  });
});
