// What differs between two versions of a dataset, and the files of a version that stays in place.

import { getJson, useQuery, type Dataset } from "../../api";
import { Card, CliCommand, DataTable, Loaded, Message, type Column } from "../../components";
import { formatCount } from "../../format";
import { setParams, useParam } from "../../router";

/** The text of `runyard datasets diff`. */
interface DiffText {
  summary: string;
  notes: string[];
  files: string[][];
  files_total: number;
  columns: string[][];
}

const FILE_TITLES = ["Change", "Path", "Size", "Rows", "Columns", "Note"];
const COLUMN_TITLES = ["Column", "Changed", "Drift", "How"];
const WRAPPED = ["Path", "Columns", "Note", "Column", "How"];
const MESSAGES = ["Note", "How"];
const FILES_SHOWN = 20;

/** Without `against`, every file counts as added. */
function useDiff(reference: string, against?: number) {
  const params = { source: `dataset:${reference}`, against };
  return useQuery(["dataset-diff", params], (signal) => getJson<DiffText>("dataset-diff", params, signal), { intervalMs: 0 });
}

/** Compares the versions that the URL selects. That reads their tables, so it waits for a request. */
export function CompareVersions({ dataset: { name, versions } }: { dataset: Dataset }) {
  const [from, to] = [Number(useParam("from")[0]), Number(useParam("to")[0])];
  const numbers = versions.map((it) => it.version).reverse();
  const [old, next] = [from || numbers[1], to || numbers[0]];
  if (!old || !next) return null;

  const menu = (label: string, key: string, value: number) => (
    <select aria-label={label} value={value} onChange={(event) => setParams({ from: old, to: next, [key]: event.currentTarget.value })}>
      {[...new Set([...numbers, value])].map((it) => <option key={it} value={it}>Version {it}</option>)}
    </select>
  );
  const isRequested = from > 0 && to > 0;
  const actions = (
    <>
      {menu("Old version", "from", old)} → {menu("New version", "to", next)}
      {!isRequested && <button type="button" onClick={() => setParams({ from: old, to: next })}>Compare</button>}
      <CliCommand args={["datasets", "diff", `${name}@${old}`, `${name}@${next}`]} />
    </>
  );
  return <Card title="Compare versions" actions={actions} flush class="dataset-diff">{isRequested && <Comparison reference={`${name}@${next}`} against={old} />}</Card>;
}

function Comparison({ reference, against }: { reference: string; against: number }) {
  return (
    <Loaded query={useDiff(reference, against)}>
      {(diff) => (
        <>
          <div class="card-body">
            <p><b class="diff-summary">{diff.summary}</b></p>
            {diff.notes.map((note) => <p key={note}><Message text={note} /></p>)}
          </div>
          <CellTable label="Changed columns" titles={COLUMN_TITLES} rows={diff.columns} />
          <FileTable label="Changed files" titles={FILE_TITLES} diff={diff} />
        </>
      )}
    </Loaded>
  );
}

export function InPlaceFiles({ reference }: { reference: string }) {
  return <div class="dataset-diff"><Loaded query={useDiff(reference)}>{(diff) => <FileTable label="Files" titles={["", "Path", "Size"]} diff={diff} />}</Loaded></div>;
}

function FileTable({ label, titles, diff: { files, files_total } }: { label: string; titles: string[]; diff: DiffText }) {
  const [extent, setExtent] = useParam("files");
  const rows = extent === "all" ? files : files.slice(0, FILES_SHOWN);
  return (
    <>
      <CellTable label={label} titles={titles} rows={rows} />
      {files_total > FILES_SHOWN && (
        <div class="table-foot">
          {formatCount(rows.length)} of {formatCount(files_total)} files
          <button type="button" onClick={() => setExtent(extent === "all" ? "" : "all")}>{extent === "all" ? "Show fewer" : `Show ${formatCount(files.length)}`}</button>
        </div>
      )}
    </>
  );
}

/** Leaves out the columns without a title or without any text. */
function CellTable({ label, titles, rows }: { label: string; titles: string[]; rows: string[][] }) {
  const columns = titles.flatMap((title, at): Column<string[]>[] => {
    const render = (row: string[]) => (MESSAGES.includes(title) ? <Message text={row[at] ?? ""} /> : row[at]);
    return title && rows.some((row) => row[at]) ? [{ key: title, title, class: WRAPPED.includes(title) ? "diff-text" : undefined, render }] : [];
  });
  return rows.length > 0 ? <DataTable label={label} columns={columns} rows={rows} rowKey={(row) => row.join("\n")} /> : null;
}
