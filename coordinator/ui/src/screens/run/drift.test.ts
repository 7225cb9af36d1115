import assert from "node:assert/strict";
import { test } from "node:test";

import { barPairs, parseDrift, type ColumnComparison } from "./drift";

function column(fields: Partial<ColumnComparison>): ColumnComparison {
  return { name: "price", role: "numbers", is_drifted: true, changes: [], null_shares: [0, 0], bins: [], ...fields };
}

test("bars are shares of all rows, with a pair for the nulls", () => {
  const bins: ColumnComparison["bins"] = [{ label: "null", shares: [0.5, 1] }, { label: "b", shares: [0.5, 0] }];
  assert.deepEqual(barPairs(column({ bins, null_shares: [0, 0.75] })), [
    { label: "null", isSummary: false, shares: [0.5, 0.25], lengths: [0.5 / 0.75, 0.25 / 0.75] },
    { label: "b", isSummary: false, shares: [0.5, 0], lengths: [0.5 / 0.75, 0] },
    { label: "null", isSummary: true, shares: [0, 0.75], lengths: [0, 1] },
  ]);
});

test("a side without the column has no bars", () => {
  assert.deepEqual(barPairs(column({ null_shares: [0, null] })), [{ label: "not null", isSummary: true, shares: [1, 0], lengths: [1, 0] }]);
});

test("text of another form has no comparisons", () => {
  for (const json of ["", "{", "null", "{}", "[1]", '[{"files":[],"comparison":{"rows":[1,1],"columns":[{}]}}]']) {
    assert.deepEqual(parseDrift(json), [], json);
  }
  assert.equal(parseDrift(JSON.stringify([{ files: [], comparison: { rows: [1, 1], columns: [column({})] } }])).length, 1);
});
