import assert from "node:assert/strict";
import { test } from "node:test";

import { visibleText } from "./ansi";
import { LogBuffer, PAGE_LINES, PAGES_MAX } from "./buffer";

function fixture(length: number, linesPerResponse = Infinity) {
  const log = { lines: Array.from({ length }, (_, index) => `line ${index}`), isComplete: false, reads: 0 };
  const buffer = new LogBuffer((start, count) => {
    log.reads += 1;
    const total = log.lines.length;
    const from = start < 0 ? Math.max(total + start, 0) : start;
    const texts = log.lines.slice(from, from + Math.min(count, linesPerResponse));
    const lines = texts.map((text) => ({ text, at_ms: 0, stderr: false }));
    return Promise.resolve({ total, from, is_complete: log.isComplete, note: "", lines });
  });
  const text = (index: number) => {
    const line = buffer.line(index);
    return line && visibleText(line.spans);
  };
  return { log, buffer, text };
}

const tail = (total: number) => ({ start: total - 50, end: total });

test("only the wanted pages are read, once", async () => {
  const { log, buffer, text } = fixture(100_000);
  await buffer.refresh(tail);
  assert.deepEqual([buffer.total, text(99_999), text(0), log.reads], [100_000, "line 99999", undefined, 2]);
  assert.equal(await buffer.load({ start: 490, end: 510 }), true);
  assert.equal(await buffer.load({ start: 0, end: 1000 }), false);
  assert.deepEqual([text(499), text(500), log.reads], ["line 499", "line 500", 4]);
});

test("the least recently used pages are dropped", async () => {
  const { buffer, text } = fixture(100_000);
  await buffer.refresh(() => ({ start: 0, end: 1 }));
  for (let page = 1; page <= PAGES_MAX; page++) await buffer.load({ start: page * PAGE_LINES, end: page * PAGE_LINES + 1 });
  assert.deepEqual([text(0), text(PAGE_LINES)], [undefined, "line 500"]);
});

test("the last line of a live log is read again until another follows it", async () => {
  for (const length of [3, PAGE_LINES, PAGE_LINES + 1]) {
    const { log, buffer, text } = fixture(length);
    await buffer.refresh(tail);
    log.lines[length - 1] = "10%\r50%";
    const reads = log.reads;
    await buffer.refresh(tail);
    assert.deepEqual([text(length - 1), log.reads - reads], ["50%", 1]);
    log.lines.splice(-1, 1, "10%\r50%\r100%", "done");
    log.isComplete = true;
    await buffer.refresh(tail);
    assert.deepEqual([text(length - 1), text(length), buffer.isComplete], ["100%", "done", true]);
  }
});

test("a line that changed while it was out of view is read again", async () => {
  const { log, buffer, text } = fixture(2000);
  await buffer.refresh(tail);
  log.lines.splice(-1, 1, "changed", "next");
  await buffer.refresh(() => ({ start: 0, end: 50 }));
  await buffer.load({ start: 1990, end: 2000 });
  assert.equal(text(1999), "changed");
});

test("short responses are continued, and an empty or shrinking log ends the reading", async () => {
  const { log, buffer, text } = fixture(700, 64);
  await buffer.refresh(() => ({ start: 0, end: 10 }));
  assert.equal(text(499), "line 499");
  log.lines.length = 0;
  await buffer.load({ start: 600, end: 700 });
  await buffer.refresh(tail);
  assert.deepEqual([buffer.total, text(0)], [0, undefined]);
});
