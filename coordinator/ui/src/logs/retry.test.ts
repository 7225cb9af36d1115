import assert from "node:assert/strict";
import { test } from "node:test";
import { RetryFollower } from "./retry";

const [running, failed, second] = [{ key: "a.1", outcome: "" }, { key: "a.1", outcome: "failed" }, { key: "a.2", outcome: "" }];

test("a log that is being watched goes on to the retry, once", () => {
  const follower = new RetryFollower();
  assert.equal(follower.shouldMove(running, running), false);
  assert.equal(follower.shouldMove(failed, failed), false);
  assert.equal(follower.shouldMove(failed, second), true);
  assert.equal(follower.shouldMove(failed, second), false);
});

test("an earlier attempt that the user opens stays open", () => {
  const follower = new RetryFollower();
  assert.equal(follower.shouldMove(second, second), false);
  assert.equal(follower.shouldMove(failed, second), false);
});
