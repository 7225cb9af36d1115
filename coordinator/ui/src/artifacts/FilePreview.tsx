// The content of one file: an image, audio, a table, Markdown, a notebook or text.

import { useMemo, useState } from "preact/hooks";
import { apiUrl, getJson, send, useQuery } from "../api";
import { DataTable, EmptyState, Icon, Loaded, numberOrText, Segmented, type Column } from "../components";
import { formatBytes, plural } from "../format";
import { useParam } from "../router";
import { decodeText, fileKind, joinPath } from "./fileKind";
import { Markdown, type ImageUrl } from "./Markdown";
import { resolveRelative } from "./markdownSyntax";
import { Notebook } from "./Notebook";
import { parseNotebook } from "./notebookCells";

const TEXT_BYTES_MAX = 256_000;
const MARKDOWN_BYTES_MAX = 64_000;
export const IMAGE_BYTES_MAX = 32_000_000;
/** A notebook is one JSON document, so it is read whole or not at all. */
const NOTEBOOK_BYTES_MAX = 20_000_000;
/** Bounds the elements of a table. */
const CELLS_MAX = 20_000;
const COLUMNS_MAX = 100;
const CELL_CHARS_MAX = 500;

export interface StoredFile {
  source: string;
  directory: string;
  name: string;
  bytes: number;
}

interface TableResponse {
  columns: string[];
  rows: string[][];
  is_truncated: boolean;
}

export function fileUrl({ source, directory, name }: Omit<StoredFile, "bytes">, params = {}): string {
  return apiUrl("file", { source, path: joinPath(directory, name), ...params });
}

/** The URL parameter `view=source` shows a table, Markdown or a notebook as text. */
export function FilePreview({ file }: { file: StoredFile }) {
  const [view, setView] = useParam("view", "preview");
  const kind = fileKind(file.name);
  const hasSource = kind === "markdown" || kind === "notebook" || (kind === "table" && /\.(csv|tsv|jsonl|ndjson)$/i.test(file.name));
  const shown = hasSource && view === "source" ? "text" : kind;
  return (
    <div class="file-preview">
      <div class="file-head">
        <b class="truncate" title={file.name}>{file.name}</b>
        <span class="muted nowrap grow">{formatBytes(file.bytes)}</span>
        {hasSource && <Segmented label="View" options={[["preview", "Preview"], ["source", "Source"]]} value={view} onChange={setView} />}
        <a class="button" href={fileUrl(file, { download: 1 })} download={file.name}><Icon name="download" /> Download</a>
      </div>
      <div class="file-content" role="region" aria-label="Preview" tabIndex={0}>
        {file.bytes === 0 ? <EmptyState title="This file is empty" />
          : shown === "binary" ? <NoPreview reason="This is a binary file." />
          : shown === "image" ? <ImagePreview file={file} />
          : shown === "audio" ? <AudioPreview file={file} />
          : shown === "table" ? <TablePreview file={file} />
          : shown === "notebook" ? <NotebookPreview file={file} />
          : <TextPreview file={file} isMarkdown={shown === "markdown"} />}
      </div>
    </div>
  );
}

function NoPreview({ reason }: { reason: string }) {
  return <EmptyState title="No preview">{reason} Download it to open it.</EmptyState>;
}

function ImagePreview({ file }: { file: StoredFile }) {
  const [hasFailed, setFailed] = useState(false);
  if (file.bytes > IMAGE_BYTES_MAX) return <NoPreview reason={`This image is larger than ${formatBytes(IMAGE_BYTES_MAX)}.`} />;
  if (hasFailed) return <NoPreview reason="This file could not be loaded as a PNG, JPEG, GIF or WebP image." />;
  return <div class="file-image"><img src={fileUrl(file)} alt={file.name} onError={() => setFailed(true)} /></div>;
}

function AudioPreview({ file }: { file: StoredFile }) {
  const [hasFailed, setFailed] = useState(false);
  if (hasFailed) return <NoPreview reason="This file could not be loaded as audio." />;
  return <div class="file-image"><audio controls preload="metadata" src={fileUrl(file)} aria-label={file.name} onError={() => setFailed(true)} /></div>;
}

function imagesBeside({ source, directory }: StoredFile): ImageUrl {
  return (address) => {
    const name = resolveRelative(directory, address);
    return name && fileKind(name) === "image" ? fileUrl({ source, directory: "", name }) : undefined;
  };
}

function NotebookPreview({ file }: { file: StoredFile }) {
  const isTooLarge = file.bytes > NOTEBOOK_BYTES_MAX;
  const url = fileUrl(file, { max_bytes: NOTEBOOK_BYTES_MAX });
  const load = async (signal: AbortSignal) => parseNotebook(await (await send(url, { signal })).text());
  const query = useQuery(isTooLarge ? null : [url, file.bytes], load, { intervalMs: 0 });
  const { data } = query;
  // The run's screen renders again on every poll, and a notebook has thousands of elements.
  const view = useMemo(() => data && ("problem" in data ? <NoPreview reason={data.problem} /> : <Notebook content={data} imageUrl={imagesBeside(file)} />), [data]);
  if (isTooLarge) return <NoPreview reason={`This notebook is larger than ${formatBytes(NOTEBOOK_BYTES_MAX)}.`} />;
  return <Loaded query={query}>{() => view}</Loaded>;
}

function TextPreview({ file, isMarkdown }: { file: StoredFile; isMarkdown: boolean }) {
  const limit = isMarkdown ? MARKDOWN_BYTES_MAX : TEXT_BYTES_MAX;
  const url = fileUrl(file, { max_bytes: limit });
  const load = async (signal: AbortSignal) => ({ text: decodeText(new Uint8Array(await (await send(url, { signal })).arrayBuffer())) });
  const query = useQuery([url, file.bytes], load, { intervalMs: 0 });
  return (
    <Loaded query={query}>
      {({ text }) => text === undefined ? <NoPreview reason="This is a binary file." /> : (
        <>
          {file.bytes > limit && <p class="file-note">Showing the first {formatBytes(limit)}. Download the file for the rest.</p>}
          {isMarkdown ? <Markdown text={text} imageUrl={imagesBeside(file)} /> : <pre class="file-text">{text}</pre>}
        </>
      )}
    </Loaded>
  );
}

function TablePreview({ file }: { file: StoredFile }) {
  const params = { source: file.source, path: joinPath(file.directory, file.name) };
  const query = useQuery(["table", params, file.bytes], (signal) => getJson<TableResponse>("table", params, signal), { intervalMs: 0 });
  return <Loaded query={query}>{(table) => <PreviewTable name={file.name} table={table} />}</Loaded>;
}

function PreviewTable({ name, table }: { name: string; table: TableResponse }) {
  const titles = table.columns.slice(0, COLUMNS_MAX);
  const rows = table.rows.slice(0, Math.floor(CELLS_MAX / (titles.length || 1))).map((cells, index) => ({ cells, number: index + 1 }));
  const isPartial = table.is_truncated || rows.length < table.rows.length;
  const columns = titles.map((title, index): Column<(typeof rows)[number]> => {
    const text = (row: (typeof rows)[number]) => row.cells[index] ?? "";
    const isLong = rows.some((row) => text(row).length > 60);
    return {
      key: String(index),
      title,
      numeric: rows.every((row) => !Number.isNaN(Number(text(row)))),
      wide: isLong,
      render: (row) => (text(row).length > CELL_CHARS_MAX ? `${text(row).slice(0, CELL_CHARS_MAX)}…` : text(row)),
      // Sorting the first rows alone would suggest that the table has no larger or smaller values.
      sort: isPartial ? undefined : (row) => numberOrText(text(row)),
    };
  });
  const size = `${isPartial ? "The first " : ""}${plural(rows.length, "row")}`;
  const width = `${titles.length < table.columns.length ? `the first ${titles.length} of ` : ""}${plural(table.columns.length, "column")}`;
  return (
    <>
      <p class="file-note">{size}, {width}{isPartial && ". Download the file for the rest."}</p>
      <DataTable
        label={name}
        sortParam="column"
        columns={[{ key: "number", title: "", numeric: true, class: "muted file-row-number", render: (row) => row.number }, ...columns]}
        rows={rows}
        rowKey={(row) => row.number}
      />
    </>
  );
}
