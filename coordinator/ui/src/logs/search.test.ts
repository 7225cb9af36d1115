import assert from "node:assert/strict";
import { test } from "node:test";

import { LogSearch, MATCHES_MAX } from "./search";

function searchIn(matches: number[]): LogSearch {
  return new LogSearch((from, limit) => {
    const rest = matches.filter((line) => line >= from);
    return Promise.resolve({ matches: rest.slice(0, limit), next_from: rest[limit] });
  });
}

async function finish(search: LogSearch, total: number): Promise<void> {
  while (!search.covers(total)) await search.advance(total);
}

test("a growing log is searched on, without duplicates", async () => {
  const search = searchIn([2, 9, 15]);
  await finish(search, 10);
  assert.deepEqual(search.matches, [2, 9]);
  await finish(search, 20);
  assert.deepEqual(search.matches, [2, 9, 15]);
  assert.deepEqual([search.neighbor(undefined, 1), search.neighbor(2, 1), search.neighbor(15, 1)], [2, 9, 2]);
  assert.deepEqual([search.neighbor(undefined, -1), search.neighbor(9, -1), search.neighbor(2, -1)], [15, 2, 15]);
});

test("the number of matches is bounded", async () => {
  const search = searchIn(Array.from({ length: 30_000 }, (_, index) => index));
  await finish(search, 30_000);
  assert.deepEqual([search.matches.length, search.isTruncated], [MATCHES_MAX, true]);
});

test("the error of a search goes when a repeated request succeeds", async () => {
  let isDown = true;
  const search = new LogSearch(() => (isDown ? Promise.reject(new Error("down")) : Promise.resolve({ matches: [1] })));
  await search.advance(3);
  assert.deepEqual([search.error?.message, search.covers(3)], ["down", false]);
  isDown = false;
  await search.advance(3);
  assert.deepEqual([search.error, search.matches], [undefined, [1]]);
});
