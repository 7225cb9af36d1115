// Reads a Jupyter notebook as cells of text and images. Nothing in the file is trusted, not even its structure.

import { cleanText, formatCount, plural } from "../format";
import { decodeImage, type EmbeddedImage } from "./embeddedImage";

/** A longer text loses its middle, because a log or a traceback ends with what matters. */
export const BLOCK_CHARS_MAX = 40_000;
export const IMAGE_PIXELS_MAX = 25_000_000;
/** The limits for a whole notebook. Blocks and text bound the page, Markdown the parser's time, and pixels the memory. */
export const NOTEBOOK_LIMITS = { blocks: 3_000, chars: 2_000_000, markdownChars: 200_000, pixels: 100_000_000 };

const IMAGE_TYPES = ["image/png", "image/jpeg", "image/gif"];
/** Outputs that could run scripts or load from other hosts, and their names in the placeholder. */
const ACTIVE_TYPES: [RegExp, string][] = [
  [/widget/, "A widget"],
  [/javascript/, "JavaScript output"],
  [/^text\/html$/, "HTML output"],
  [/^image\/svg/, "An SVG image"],
];
/** Marks the cells that papermill inserts after a failure. They hold one sentence within HTML. */
const PAPERMILL_ERROR_TAG = "papermill-error-cell-tag";

type TextKind = "markdown" | "code" | "output" | "stderr" | "error" | "placeholder";
export type NotebookBlock = { kind: TextKind; text: string } | { kind: "image"; text: string; image: EmbeddedImage };

export interface NotebookCell {
  /** Such as `[3]` for a code cell; otherwise empty. */
  prompt: string;
  blocks: NotebookBlock[];
}

export interface NotebookContent {
  cells: NotebookCell[];
  /** Says where the cells stop, if the notebook exceeds the limits. */
  cutNote?: string;
}

type JsonObject = Record<string, unknown>;
type Budget = typeof NOTEBOOK_LIMITS;

/** Returns a notebook's cells, or a sentence that says why it cannot be shown. */
export function parseNotebook(json: string): NotebookContent | { problem: string } {
  let notebook: JsonObject;
  try {
    notebook = objectOf(JSON.parse(json));
  } catch {
    return { problem: "This notebook is not valid JSON. It may have been cut off while it was written." };
  }
  if (!Array.isArray(notebook.cells)) return { problem: "This file has no list of cells, so it is not a notebook of format 4." };

  const left = { ...NOTEBOOK_LIMITS };
  const cells: NotebookCell[] = [];
  for (const cell of notebook.cells.map(objectOf)) {
    const count = typeof cell.execution_count === "number" ? cell.execution_count : " ";
    const shown: NotebookCell = { prompt: cell.cell_type === "code" ? `[${count}]` : "", blocks: [] };
    cells.push(shown);
    for (const block of cellBlocks(cell, left)) {
      left.blocks -= 1;
      left.chars -= block.text.length;
      if (left.blocks < 0 || left.chars < 0) {
        return { cells, cutNote: `This notebook is too long to show whole. It stops in cell ${formatCount(cells.length)} of ${formatCount(notebook.cells.length)}.` };
      }
      shown.blocks.push(block);
    }
  }
  return { cells };
}

/** Yields at least one block. It is lazy, so that nothing beyond the limits is decoded. */
function* cellBlocks(cell: JsonObject, left: Budget): Generator<NotebookBlock> {
  const source = textOf(cell.source);
  if (listOf(objectOf(cell.metadata).tags).includes(PAPERMILL_ERROR_TAG)) yield textBlock("error", source.replace(/<[^<>]*>/g, ""));
  else if (cell.cell_type === "markdown") yield markdownBlock(source, left);
  else if (cell.cell_type === "code" || cell.cell_type === "raw") yield textBlock("code", source);
  else yield placeholder("A cell of an unknown type is not shown.");

  for (const bundle of Object.values(objectOf(cell.attachments))) yield* bundleBlocks(objectOf(bundle), left);
  for (const output of joinStreams(listOf(cell.outputs).map(objectOf))) yield* outputBlocks(output, left).filter(({ text }) => text !== "");
}

function outputBlocks(output: JsonObject, left: Budget): NotebookBlock[] {
  if (output.output_type === "stream") return [terminalBlock(output.name === "stderr" ? "stderr" : "output", textOf(output.text))];
  if (output.output_type === "error") return [terminalBlock("error", errorText(output))];
  return bundleBlocks(objectOf(output.data), left);
}

/** Joins consecutive outputs of one stream. A progress bar writes one for each update. */
function joinStreams(outputs: JsonObject[]): JsonObject[] {
  const joined: JsonObject[] = [];
  for (const output of outputs) {
    const last = joined.at(-1);
    const isContinued = last?.output_type === "stream" && output.output_type === "stream" && last.name === output.name;
    if (isContinued) last.text = textOf(last.text) + textOf(output.text);
    else joined.push(output);
  }
  return joined;
}

function errorText({ traceback, ename, evalue }: JsonObject): string {
  return listOf(traceback).map(textOf).join("\n") || `${textOf(ename)}: ${textOf(evalue)}`;
}

/** Picks among the forms of one output, which are keyed by media type. */
function bundleBlocks(bundle: JsonObject, left: Budget): NotebookBlock[] {
  const types = Object.keys(bundle);
  const plainText = textOf(bundle["text/plain"]);
  const imageType = IMAGE_TYPES.find((type) => types.includes(type));
  if (imageType) return [imageBlock(textOf(bundle[imageType]), plainText, left)];
  if (types.includes("text/markdown")) return [markdownBlock(textOf(bundle["text/markdown"]), left)];

  const blocks = plainText ? [terminalBlock("output", plainText)] : [];
  const activeName = ACTIVE_TYPES.find(([pattern]) => types.some((type) => pattern.test(type)))?.[1];
  const omitted = activeName ?? (types.some((type) => type !== "text/plain") && "Output of another type");
  return omitted ? [...blocks, placeholder(`${omitted} is not shown. Open the notebook in Jupyter to see it.`)] : blocks;
}

function imageBlock(base64: string, description: string, left: Budget): NotebookBlock {
  const image = decodeImage(base64);
  if (!image) return placeholder("An image is not shown, because it is not a valid PNG, JPEG or GIF image.");

  const pixels = image.width * image.height;
  if (pixels > IMAGE_PIXELS_MAX) return placeholder(`An image of ${image.width} × ${image.height} pixels is too large to show.`);
  if (pixels > left.pixels) return placeholder("An image is not shown, because the notebook has too many.");
  left.pixels -= pixels;
  return { kind: "image", text: cleanText(description.slice(0, 200)) || "Image", image };
}

/** Markdown beyond the limit is shown as its source. */
function markdownBlock(text: string, left: Budget): NotebookBlock {
  const block = textBlock("markdown", text);
  left.markdownChars -= block.text.length;
  return left.markdownChars < 0 ? { kind: "output", text: block.text } : block;
}

/** Keeps the last state of each line that carriage returns rewrite, without escape sequences. */
function terminalBlock(kind: TextKind, text: string): NotebookBlock {
  const lastState = (line: string) => cleanText(line.split("\r").findLast((state) => cleanText(state) !== "") ?? "");
  return textBlock(kind, text.replace(/[^\n]+/g, lastState).trimEnd());
}

function textBlock(kind: TextKind, text: string): NotebookBlock {
  const [half, excess] = [BLOCK_CHARS_MAX / 2, text.length - BLOCK_CHARS_MAX];
  return { kind, text: excess > 0 ? `${text.slice(0, half)}\n… ${plural(excess, "character")} left out …\n${text.slice(-half)}` : text };
}

function placeholder(text: string): NotebookBlock {
  return { kind: "placeholder", text };
}

function objectOf(value: unknown): JsonObject {
  return typeof value === "object" && value !== null && !Array.isArray(value) ? (value as JsonObject) : {};
}

function listOf(value: unknown): unknown[] {
  return Array.isArray(value) ? value : [];
}

/** A notebook stores a text as a string, or as a list of its lines. */
function textOf(value: unknown): string {
  return typeof value === "string" ? value : listOf(value).filter((line) => typeof line === "string").join("");
}
