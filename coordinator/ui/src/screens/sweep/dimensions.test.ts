import assert from "node:assert/strict";
import { test } from "node:test";
import type { Sweep } from "../../api/types";
import { dimensionsOf, formatBrushes, isWithinBrushes, parseBrushes, type Brushes } from "./dimensions";

const SWEEP = {
  parameters: ["lr", "optimizer", "seed"],
  trials: [
    { value: 0.1, params: { lr: "1e-4", optimizer: "sgd", seed: "1" } },
    { value: 0.2, params: { lr: "0.001", optimizer: "adam", seed: "1" } },
    { params: { lr: "0.01", optimizer: "sgd", seed: "1" } },
  ],
} as unknown as Sweep;

test("axes are logarithmic, categorical or centred as their values need", () => {
  const positions = dimensionsOf(SWEEP).map((dimension) => SWEEP.trials.map((trial) => dimension.position(dimension.valueOf(trial) ?? NaN).toFixed(1)));
  assert.deepEqual(positions, [["0.0", "0.5", "1.0"], ["0.8", "0.2", "0.8"], ["0.5", "0.5", "0.5"], ["0.0", "1.0", "NaN"]]);
});

test("ranges survive the address and select trials", () => {
  const brushes: Brushes = new Map([["params.lr", [5e-4, 1]], ["value", [-1, 1]]]);
  assert.deepEqual(parseBrushes(`${formatBrushes(brushes)},junk,a:2:1`), brushes);
  assert.deepEqual(SWEEP.trials.map((trial) => isWithinBrushes(trial, dimensionsOf(SWEEP), brushes)), [false, true, false]);
});
