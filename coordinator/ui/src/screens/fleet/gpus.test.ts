import assert from "node:assert/strict";
import { test } from "node:test";

import type { Device, Node } from "../../api/types";
import { gpuStatus, hasProblem, parseWorker, searchText, shownLiveness } from "./gpus";

const NOW_MS = 1_000_000;

function status(device: object, node: object = {}) {
  return gpuStatus({ liveness: "ready", eligibility: "open", ...node } as Node, { health: "ok", held_by: "", busy: "", ...device } as Device, NOW_MS);
}

test("only a current reading makes an allocated GPU busy or idle", () => {
  const held = (utilization_ratio?: number, at_ms = NOW_MS) => ({ held_by: "a-1/b.1:0", last: { at_ms, utilization_ratio } });
  assert.deepEqual([status(held(0.9)), status(held(0.01)), status(held(0))], ["busy", "idle", "idle"]);
  for (const unknown of [status(held()), status(held(NaN)), status({ held_by: "x" }), status(held(0, 1)), status(held(0.9), { liveness: "unreachable" })]) {
    assert.equal(unknown, "allocated");
  }
});

test("a GPU is free only if work could start on it", () => {
  assert.deepEqual(
    [status({}), status({ busy: "pid 7" }), status({ health: "XID 79" }), status({}, { eligibility: "cordoned" }), status({}, { liveness: "lost" })],
    ["free", "external", "unhealthy", "unavailable", "unavailable"],
  );
});

test("a worker's name tells its project", () => {
  assert.deepEqual(["a-1/b.1:0", "vision/a-1/b.1:0", "another project"].map(parseWorker), [
    { project: "default", key: "a-1/b.1:0" },
    { project: "vision", key: "a-1/b.1:0" },
    undefined,
  ]);
});

test("a node whose job has ended is gone, which is no problem", () => {
  const node = { liveness: "lost", health: "terminating", gone: true } as Node;
  assert.deepEqual([shownLiveness(node), hasProblem(node)], ["gone", false]);
  assert.deepEqual([shownLiveness({ ...node, gone: false }), hasProblem({ ...node, gone: false })], ["lost", true]);
});

test("a node is found by the users whose work it runs", () => {
  const node = { name: "gpu-1", labels: {}, workers: [], devices: [], holders: [{ user: "Ada" }] } as unknown as Node;
  assert.match(searchText(node), /ada/);
});
