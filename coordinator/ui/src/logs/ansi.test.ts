import assert from "node:assert/strict";
import { test } from "node:test";

import { LINE_CHARS_MAX, markMatches, parseLine, SPANS_MAX, visibleText } from "./ansi";

const shown = (text: string) => visibleText(parseLine(text).spans);

test("colours apply until they are reset, also on the next line", () => {
  const line = parseLine("a\x1b[1;31mb\x1b[mc\x1b[92md");
  assert.deepEqual(
    line.spans.map((span) => span.style),
    [{}, { bold: true, foreground: 1 }, {}, { foreground: 10 }],
  );
  assert.deepEqual(parseLine("e", line.endStyle).spans, [{ text: "e", style: { foreground: 10 } }]);
});

test("indexed and direct colours are decoded, and invalid ones ignored", () => {
  const style = (codes: string) => parseLine(`\x1b[${codes}m`).endStyle;
  assert.deepEqual(style("38;5;208;1"), { foreground: "rgb(255 135 0)", bold: true });
  assert.deepEqual(style("48;2;1;2;3;4"), { background: "rgb(1 2 3)", underline: true });
  assert.deepEqual(style("38:2::1:2:3"), { foreground: "rgb(1 2 3)" });
  assert.deepEqual(style("38;5;244"), { foreground: "rgb(128 128 128)" });
  for (const codes of ["38", "38;5", "38;5;999", "38;2;1", "38;5;<"]) assert.equal(style(codes).foreground, undefined);
});

test("a progress bar shows its last state", () => {
  assert.equal(shown("\r 10%|#   |\r100%|####|"), "100%|####|");
  assert.equal(shown("windows\r"), "windows");
  assert.equal(shown("1/2\b\b\b\r2/2"), "2/2");
  assert.equal(shown("wait |\b/\b-"), "wait -");
  assert.equal(shown("old\x1b[2K\x1b[1Gnew\x1b[K"), "new");
});

test("titles, clipboard writes, links, cursor movements and direction overrides are dropped", () => {
  assert.equal(shown("\x1b]0;title\x07\x1b]52;c;eA==\x07a\x1b[2J\x1b[1;1H\x1b(B"), "a");
  assert.equal(shown("\x1b]8;;javascript:x\x1b\\click\x1b]8;;\x1b\\"), "click");
  assert.equal(shown("a\u202eb\x00\x9b\tc\x1b[3"), "ab\tc");
});

test("long and colourful lines are bounded", () => {
  assert.match(shown("x".repeat(LINE_CHARS_MAX + 7)).slice(LINE_CHARS_MAX), /^ … 7 more characters/);
  const { spans } = parseLine("\x1b[31ma\x1b[32mb".repeat(1000));
  assert.deepEqual([spans.length, visibleText(spans).length], [SPANS_MAX, 2000]);
});

test("matches are marked across colours, in any case, and taken literally", () => {
  const marked = (text: string, query: string) =>
    markMatches(parseLine(text).spans, query).map((span) => (span.isMatch ? `<${span.text}>` : span.text));
  assert.deepEqual(marked("an \x1b[31mERROR\x1b[0m: x", "error:"), ["an ", "<ERROR>", "<:>", " x"]);
  assert.deepEqual(marked("aaa", "a"), ["<a>", "<a>", "<a>"]);
  assert.deepEqual(marked("İ a.[b- axb", ".[b-"), ["İ a", "<.[b->", " axb"]);
});
