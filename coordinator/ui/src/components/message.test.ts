import assert from "node:assert/strict";
import { test } from "node:test";
import { formatTime } from "../format";
import { Message } from "./Message";
import { textOf } from "./testing";

const shown = (text: string) => textOf(Message({ text }));

test("a message loses its backticks and keeps its line breaks", () => {
  assert.equal(shown("see `runyard why`\nand retry"), "see runyard why\nand retry");
});

test("a message's times are local, except in code", () => {
  for (const [time, hasSeconds] of [["2026-03-01 15:04Z", false], ["2026-03-01T15:04:00Z", true], ["2026-03-01T15:04:00.000Z", true]] as const) {
    const local = formatTime(Date.UTC(2026, 2, 1, 15, 4), hasSeconds);
    assert.equal(shown(`pinned at ${time}; \`--since ${time}\``), `pinned at ${local}; --since ${time}`);
  }
  assert.equal(shown("2026-13-01 15:04Z"), "2026-13-01 15:04Z");
});
