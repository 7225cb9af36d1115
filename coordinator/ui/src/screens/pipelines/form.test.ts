import assert from "node:assert/strict";
import { test } from "node:test";
import type { Parameter } from "../../api/types";
import { changedParams, describeParameter, idempotencyKey } from "./form";

const parameter = (name: string, value?: string): Parameter => ({ name, value, kind: "int", choices: [], help: "", fixed: false });

test("only changed values of declared parameters are sent", () => {
  const parameters = [parameter("same", "1"), parameter("emptied", "1"), parameter("required"), parameter("constructor", "1")];
  const edits = new Map([["same", "1"], ["emptied", ""], ["required", "2"], ["gone", "3"]]);
  assert.deepEqual(changedParams(parameters, edits), [["emptied", ""], ["required", "2"]]);
});

test("a limit of 0 is shown", () => {
  assert.equal(describeParameter({ ...parameter("rate"), min: 0, help: "Step size" }), "Step size · int, at least 0");
});

test("a key is used again only for the same request, and only if its outcome is unknown", () => {
  const isReused = (request: string, status: number) => idempotencyKey(request, { request: "lr=1", key: "K", error: new Error(), status }) === "K";
  assert.deepEqual([isReused("lr=1", 0), isReused("lr=1", 503), isReused("lr=2", 0), isReused("lr=1", 409)], [true, true, false, false]);
});
