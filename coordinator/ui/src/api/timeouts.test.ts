import assert from "node:assert/strict";
import { test } from "node:test";
import { timeoutMs } from "./timeouts";

test("a preview may take as long as the coordinator allows", () => {
  assert.ok(timeoutMs("api/v1/gate-diff/digits-3/gate?project=default") > 140_000);
  assert.ok(timeoutMs("api/v1/table?project=default") > 40_000);
  assert.equal(timeoutMs("api/v1/rpc/Runs/Get"), 30_000);
});
