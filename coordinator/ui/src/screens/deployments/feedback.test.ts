import assert from "node:assert/strict";
import { test } from "node:test";

import { feedbackFacts } from "./feedback";

test("only an interval without zero says which revision is better", () => {
  const feedback = { old_revision: 1, samples: 900, old_samples: 1000, mean: 0.016, old_mean: 0.032, difference: -0.016, level: 0.95 };
  const last = (bounds: { low?: number; high?: number }) => feedbackFacts(2, { ...feedback, ...bounds }).at(-1);
  assert.deepEqual(last({ low: -0.023, high: -0.009 }), ["95% interval", "-0.023 to -0.009: revision 2 is worse"]);
  assert.deepEqual(last({ low: -0.032, high: 0 }), ["95% interval", "-0.032 to 0: either may be better"]);
  assert.deepEqual(last({}), ["Interval", "none: the scores are too few, or do not vary"]);
});
