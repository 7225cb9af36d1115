import assert from "node:assert/strict";
import { test } from "node:test";
import type { SweepProgress, Trial } from "../../api/types";
import { scoredAt } from "./score";

test("a score is the last value only of a complete trial", () => {
  const trials = [{ status: "complete", value: 1 }, { status: "stopped", value: 1, stopped_step: 40 }, { status: "running", value: 1 }, { status: "failed" }] as Trial[];
  assert.deepEqual(trials.map((trial) => scoredAt(trial, { summary: "last" } as SweepProgress)), ["its last value", "step 40", "its last early-stop check", ""]);
  assert.equal(scoredAt(trials[1]!, { counts_reports: true } as SweepProgress), "report 40");
});
