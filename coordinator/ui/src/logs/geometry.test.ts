import assert from "node:assert/strict";
import { test } from "node:test";

import { formatLineRange, HEIGHT_MAX, parseLineRange, ROW_HEIGHT, ScrollGeometry } from "./geometry";

test("both ends of a log of any length can be reached, with few rows drawn", () => {
  for (const total of [0, 1, 1000, HEIGHT_MAX / ROW_HEIGHT, 1_000_000, 500_000_000]) {
    const geometry = new ScrollGeometry(total, 610);
    assert.ok(geometry.height <= HEIGHT_MAX);
    assert.equal(geometry.rows(geometry.toOffset(0)).start, 0);
    const last = geometry.rows(geometry.toOffset(geometry.height - 610.4));
    assert.equal(last.end, total);
    assert.ok(last.end - last.start < 100);
    assert.equal(geometry.toScrollTop(Infinity), Math.max(geometry.height - 610, 0));
  }
});

test("revealing a row moves the view only if the row is hidden", () => {
  const geometry = new ScrollGeometry(1_000_000, 600);
  assert.equal(geometry.reveal(29, 0), 0);
  assert.equal(geometry.reveal(777_777, 0), 777_767 * ROW_HEIGHT);
  assert.equal(geometry.reveal(2_000_000, 0), geometry.offsetMax);
});

test("links name lines from 1", () => {
  assert.deepEqual(parseLineRange("20-12"), { start: 11, end: 20 });
  for (const text of ["1", "12-20"]) assert.equal(formatLineRange(parseLineRange(text) ?? { start: 0, end: 0 }), text);
  for (const text of ["", "0", "-1", "1e3", "1-", "x"]) assert.equal(parseLineRange(text), undefined);
});
