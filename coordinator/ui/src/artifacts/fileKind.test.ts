import assert from "node:assert/strict";
import { test } from "node:test";

import { decodeText, defaultFile, fileKind } from "./fileKind";

test("files that could run scripts are shown as text", () => {
  assert.deepEqual(["a.svg", "a.html", "a.png.js", "A.PNG", "a.jsonl"].map(fileKind), ["text", "text", "text", "image", "table"]);
});

test("a BMP file is an image", () => {
  assert.equal(fileKind("scan.BMP"), "image");
});

test("a compressed file is a table only if its inner name is", () => {
  assert.deepEqual(["a.csv.gz", "a.jsonl.zst", "a.arrow", "a.tar.gz"].map(fileKind), ["table", "table", "table", "binary"]);
});

test("a cut character is dropped, and binary data is not text", () => {
  assert.equal(decodeText(new TextEncoder().encode("a€").slice(0, 3)), "a");
  assert.equal(decodeText(Uint8Array.of(97, 0, 98)), undefined);
});

test("a directory opens on its most informative file", () => {
  assert.equal(defaultFile(["model.pt", "config.json", "card.md", "README"]), "README");
  assert.equal(defaultFile(["model.pt", "config.json"]), "config.json");
  assert.equal(defaultFile(["loss.png", "report.ipynb"]), "report.ipynb");
  assert.equal(defaultFile([]), undefined);
});
