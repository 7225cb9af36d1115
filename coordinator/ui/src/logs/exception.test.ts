import assert from "node:assert/strict";
import { test } from "node:test";
import { lastException } from "./exception";

const traceback = (exception: string) => ["Traceback (most recent call last):", '  File "train.py", line 3, in <module>', "    fit()", "    ^^^^^", exception];

test("the last exception is found behind colours, ranks and closing messages", () => {
  assert.equal(lastException([...traceback("KeyError: 1"), "", ...traceback("ValueError: two"), "wandb: synced"]), "ValueError: two");
  assert.equal(lastException(traceback("\x1b[1;35mAssertionError\x1b[0m")), "AssertionError");
  assert.equal(lastException(traceback("torch.OutOfMemoryError: CUDA").map((line) => `[rank1]: ${line}`)), "OutOfMemoryError: CUDA");
});

test("torchrun's exception does not hide the script's", () => {
  assert.equal(lastException([...traceback("KeyError: 1"), "api.py:869] failed (exitcode: 1) local_rank: 0", ...traceback("ChildFailedError:")]), "KeyError: 1");
});

test("a handled exception, a stack dump and other text are no failure's exception", () => {
  assert.equal(lastException([...traceback("OSError: retrying"), ...Array<string>(13).fill("epoch done")]), undefined);
  assert.equal(lastException(traceback("saving the model")), undefined);
  assert.equal(lastException(["ValueError: only printed"]), undefined);
  assert.equal(lastException([]), undefined);
});
