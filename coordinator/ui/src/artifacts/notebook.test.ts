import assert from "node:assert/strict";
import { test } from "node:test";

import { decodeImage } from "./embeddedImage";
import { BLOCK_CHARS_MAX, NOTEBOOK_LIMITS, parseNotebook, type NotebookContent } from "./notebookCells";

const GIF = "R0lGODlhAQABAAAAACH5BAEKAAEALAAAAAABAAEAAAICTAEAOw==";

function pngHeader(width: number, height: number): string {
  const header = Buffer.from("\x89PNG\r\n\x1a\n\0\0\0\rIHDR........", "latin1");
  header.writeUInt32BE(width, 16);
  header.writeUInt32BE(height, 20);
  return header.toString("base64");
}

function parse(cells: unknown[]): NotebookContent {
  const content = parseNotebook(JSON.stringify({ nbformat: 4, cells }));
  assert.ok("cells" in content);
  return content;
}

function blocksOf(cells: unknown[]): string[] {
  return parse(cells).cells.flatMap(({ blocks }) => blocks.map(({ kind, text }) => `${kind}: ${text}`));
}

function outputBlocks(outputs: unknown[]): string[] {
  return blocksOf([{ cell_type: "code", source: "", outputs }]).slice(1);
}

function display(data: object): object {
  return { output_type: "display_data", data };
}

test("a notebook's cells keep their order, kind and execution count", () => {
  const cells = [
    { cell_type: "markdown", source: ["# Title\n", "text"], attachments: { "a.gif": { "image/gif": GIF } } },
    { cell_type: "code", execution_count: 3, source: "1 + 1", outputs: [{ output_type: "execute_result", data: { "text/plain": ["2"] } }] },
    { cell_type: "code", execution_count: null, source: "later()", outputs: [] },
    { cell_type: "raw", source: "<b>", metadata: { format: "text/html" } },
  ];
  assert.deepEqual(blocksOf(cells), ["markdown: # Title\ntext", "image: Image", "code: 1 + 1", "output: 2", "code: later()", "code: <b>"]);
  assert.deepEqual(parse(cells).cells.map(({ prompt }) => prompt), ["", "[3]", "[ ]", ""]);
});

test("streams are joined, progress bars show their last state, and errors lose their escape sequences", () => {
  const stream = (name: string, text: string) => ({ output_type: "stream", name, text });
  const blocks = outputBlocks([
    stream("stderr", "\r 10%"),
    stream("stderr", "\r100%\r\x1b[K\n"),
    stream("stdout", "\x1b]0;unterminated title\none\r\ntwo\n"),
    stream("stderr", "\n"),
    { output_type: "error", ename: "E", evalue: "v", traceback: ["\x1b[0;31mValueError\x1b[0m  Traceback", "bad \u202einput"] },
    { output_type: "error", ename: "KeyError", evalue: "'x'", traceback: [] },
  ]);
  assert.deepEqual(blocks, ["stderr: 100%", "output: \none\ntwo", "error: ValueError  Traceback\nbad input", "error: KeyError: 'x'"]);
});

test("HTML, JavaScript, widgets and SVG are replaced by their plain text and a placeholder", () => {
  const active = "<script>alert(1)</script>";
  const blocks = outputBlocks([
    display({ "text/html": active, "text/plain": "   a\n0  1" }),
    display({ "application/javascript": active }),
    display({ "application/vnd.jupyter.widget-view+json": { model_id: active }, "text/html": active }),
    display({ "image/svg+xml": active }),
    display({ [active]: active }),
  ]);
  assert.deepEqual(blocks.map((block) => block.replace(/ is not shown.*/, "")), [
    "output:    a\n0  1", "placeholder: HTML output", "placeholder: JavaScript output", "placeholder: A widget", "placeholder: An SVG image", "placeholder: Output of another type",
  ]);
});

test("papermill's note about a failed cell is shown without its markup", () => {
  const source = `<span style="color:red">An Exception was encountered at '<a href="#papermill-error-cell">In [3]</a>'.</span>`;
  assert.deepEqual(blocksOf([{ cell_type: "markdown", metadata: { tags: ["papermill-error-cell-tag"] }, source }]), ["error: An Exception was encountered at 'In [3]'."]);
});

test("an embedded image is recognized by its bytes, and measured before it is decoded", () => {
  const size = (base64: string) => [decodeImage(base64)?.width, decodeImage(base64)?.height];
  const fromHex = (hex: string) => Buffer.from(hex.replaceAll(" ", ""), "hex").toString("base64");
  assert.deepEqual(size(`${pngHeader(640, 480)}\n`), [640, 480]);
  assert.deepEqual(size(GIF), [1, 1]);
  assert.deepEqual(size(fromHex("ffd8 ffe0 0004 0000 ffc2 000b 08 0002 0003")), [3, 2]);
  assert.deepEqual(size(fromHex("474946383961 0100 0100 000000 2c 0000 0000 ffff ffff")), [65_535, 65_535], "a frame that exceeds the header's size");
  for (const invalid of [btoa("<svg onload=alert(1)>"), "not base64!", "", GIF.slice(0, 12), pngHeader(0, 1), fromHex("ffd8 ffe0 0000 0000")]) {
    assert.equal(decodeImage(invalid), undefined, invalid);
  }
});

test("images are limited in size, one by one and together", () => {
  const image = (side: number) => display({ "image/png": pngHeader(side, side), "text/plain": "<Figure>" });
  assert.deepEqual(outputBlocks([image(60_000), ...Array.from({ length: 5 }, () => image(5_000))]), [
    "placeholder: An image of 60000 × 60000 pixels is too large to show.",
    ...Array<string>(4).fill("image: <Figure>"),
    "placeholder: An image is not shown, because the notebook has too many.",
  ]);
});

test("a long output keeps its start and end, and a long notebook says where it stops", () => {
  const [output = ""] = outputBlocks([{ output_type: "stream", text: `start${"x".repeat(BLOCK_CHARS_MAX)}end` }]);
  assert.match(output, /^output: startx+\n… 8 characters left out …\nx+end$/);

  const many = (count: number, cell: unknown) => parse(Array<unknown>(count).fill(cell));
  assert.match(many(50_000, null).cutNote ?? "", /stops in cell 3,001 of 50,000/);
  assert.equal(many(NOTEBOOK_LIMITS.blocks, { cell_type: "code" }).cutNote, undefined);

  const prose = many(60, { cell_type: "markdown", source: "x".repeat(BLOCK_CHARS_MAX) });
  assert.match(prose.cutNote ?? "", /stops in cell 51 of 60/);
  assert.equal(prose.cells.filter(({ blocks }) => blocks[0]?.kind === "markdown").length, 5);
});

test("a malformed notebook gets a reason, and values of the wrong type do not throw", () => {
  const problem = (json: string) => Object.values(parseNotebook(json)).join();
  assert.match(problem('{"cells": [{"cell_type": "co'), /not valid JSON/);
  for (const json of ["null", "[]", "7", '{"cells": {}}', '{"nbformat": 3, "worksheets": []}']) assert.match(problem(json), /no list of cells/);

  for (const value of [null, 7, "text", [[{}]], { toString: 1 }]) {
    const outputs = ["stream", "error", "display_data", value].map((output_type) => ({ output_type, name: value, text: value, traceback: value, ename: value, data: value }));
    const bundles = ["image/png", "text/markdown", "text/plain"].map((type) => display({ [type]: value }));
    const cell = { cell_type: "code", execution_count: value, source: value, metadata: value, attachments: value, outputs: [value, ...outputs, ...bundles] };
    assert.equal(parse([value, cell, { ...cell, cell_type: value, outputs: value }]).cells.length, 3);
  }
});
