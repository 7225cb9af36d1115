import assert from "node:assert/strict";
import { test } from "node:test";
import { layoutGraph, NODE_HEIGHT, NODE_WIDTH } from "./graphLayout";
import { numberOrText, sortRows } from "./sorting";

const graphOf = (parents: Record<string, string>) => layoutGraph(Object.entries(parents).map(([id, ids]) => ({ id, parents: [...ids] })));

test("nodes follow their parents, within the graph and without overlap", () => {
  const { positions, edges, width, height } = graphOf({ e: "abcd", a: "", b: "a", c: "a", d: "c", f: "" });
  assert.equal(edges.length, 7);
  for (const { from, to } of edges) assert.ok(positions.get(from)!.x + NODE_WIDTH < positions.get(to)!.x);
  for (const one of positions.values()) {
    assert.ok(one.y >= 0 && one.y + NODE_HEIGHT <= height + 1e-9 && one.x + NODE_WIDTH <= width);
    for (const other of positions.values()) assert.ok(one === other || one.x !== other.x || Math.abs(one.y - other.y) > NODE_HEIGHT);
  }
});

test("cycles and unknown parents do not prevent a layout", () => {
  const { positions, edges } = graphOf({ a: "bx", b: "ab" });
  assert.deepEqual([positions.size, edges.length], [2, 1]);
  assert.equal(graphOf({}).width, 0);
});

test("parameters sort as numbers, with missing values last in both directions", () => {
  const values = ["0.01", undefined, "adam", "1e-4", "10"];
  assert.deepEqual(sortRows(values, numberOrText), ["1e-4", "0.01", "10", "adam", undefined]);
  assert.deepEqual(sortRows(values, numberOrText, true), ["adam", "10", "0.01", "1e-4", undefined]);
});
