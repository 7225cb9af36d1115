import assert from "node:assert/strict";
import { test } from "node:test";

import { decodeEntities, externalUrl, parseMarkdown, resolveRelative } from "./markdownSyntax";

test("only absolute http and https addresses become links", () => {
  assert.equal(externalUrl("HTTPS://example.org/a?b=1&amp;c=2"), "https://example.org/a?b=1&c=2");
  const refused = ["javascript:alert(1)", " java\tscript:x", "&#106;avascript:x", "data:text/html,x", "//example.org", "/logout", "#/runs", "https://user@example.org"];
  for (const address of refused) assert.equal(externalUrl(address), undefined, address);
});

test("relative images stay inside their file tree", () => {
  assert.equal(resolveRelative("report/pages", "../plots/./loss%20curve.png?raw=1"), "report/plots/loss curve.png");
  for (const address of ["../../x.png", "%2e%2e/%2e%2e/x.png", "/x.png", "//example.org/x.png", "https://example.org/x.png", "data:x", "%", ""]) {
    assert.equal(resolveRelative("report", address), undefined, address);
  }
});

test("character references are decoded once", () => {
  assert.equal(decodeEntities("&lt;b&gt; &amp;lt; &#65;&#x42; &constructor; &#9999999;"), "<b> &lt; AB &constructor; \ufffd");
});

test("nesting that overflows the parser's stack does not throw", () => {
  assert.equal(parseMarkdown(`${">".repeat(60_000)} a`), undefined);
});
