import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { cleanText, columnFormat, entryOf, formatAge, formatBytes, formatDuration, formatNumber, shellQuote } from "./format";

test("terminal escapes and direction overrides are removed", () => {
  assert.equal(cleanText("\x1b]0;title\x07\x1b[31mred\x1b[0m\u202e\tkept\n"), "red\tkept\n");
});

test("durations, ages and sizes use the CLI's units", () => {
  assert.deepEqual([0, 850, 59_600, 3_900_000, 90_000_000].map(formatDuration), ["", "850 ms", "1 min", "1 h 5 min", "1 d 1 h"]);
  assert.deepEqual([-5000, 125_000].map(formatAge), ["just now", "2 min ago"]);
  assert.deepEqual([0, 999, 1999, 3.1e9].map(formatBytes), ["0 B", "999 B", "1.9 kB", "3.1 GB"]);
});

test("numbers keep their magnitude", () => {
  const values = [0.123456, 123456.7, 3e-5, -1.5e20, NaN, -Infinity, undefined];
  assert.deepEqual(values.map((value) => formatNumber(value)), ["0.1235", "123457", "3e-5", "-1.5e20", "NaN", "-Infinity", ""]);
});

test("a column's numbers align, but a small one does not become 0", () => {
  const column = [0.5, 0.25, 12, 3e-7, NaN, undefined];
  assert.deepEqual(column.map(columnFormat(column)), ["0.5000", "0.2500", "12.0000", "3e-7", "NaN", ""]);
  assert.deepEqual([2, 300].map(columnFormat([2, 300])), ["2", "300"]);
});

test("a shell reads each quoted argument back unchanged", () => {
  const words = ["plain-1/a.b", "", "a b", "it's", "$(id) `id` !! *", "train[2]", "~", "#1", "=ls", "a\nb\x1b[2J\\'\u202e"];
  const quoted = words.map(shellQuote).join(" ");
  assert.equal(cleanText(quoted), quoted, "the command that is shown is the one that is copied");
  assert.deepEqual(execFileSync("bash", ["-c", `printf '%s\\0' ${quoted}`]).toString().split("\0").slice(0, -1), words);
});

test("a map has no inherited entries", () => {
  assert.equal(entryOf({}, "constructor"), undefined);
});
