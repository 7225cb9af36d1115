import assert from "node:assert/strict";
import { test } from "node:test";
import type { Parameter } from "../../api/types";
import { changedParams, describeParameter } from "./form";

const parameter = (name: string, value?: string): Parameter => ({ name, value, kind: "int", choices: [], help: "", fixed: false });

test("only changed values of declared parameters are sent", () => {
  const parameters = [parameter("same", "1"), parameter("emptied", "1"), parameter("required"), parameter("constructor", "1")];
  const edits = new Map([["same", "1"], ["emptied", ""], ["required", "2"], ["gone", "3"]]);
  assert.deepEqual(changedParams(parameters, edits), [["emptied", ""], ["required", "2"]]);
});

test("a limit of 0 is shown", () => {
  assert.equal(describeParameter({ ...parameter("rate"), min: 0, help: "Step size" }), "Step size · int, at least 0");
});
