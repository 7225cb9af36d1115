// The examples that got worse and better, and the slices that lost most.

import { useRef } from "preact/hooks";
import { getJson, useQuery, type GateView } from "../../api";
import { Card, CliCommand, DataTable, EmptyState, ErrorBox, Loading, Message, Notice, Segmented, type Column } from "../../components";
import { formatCount, plural } from "../../format";
import { setParams, useParam } from "../../router";
import { cellsOf, differsIn, distinctFileColumns, exampleColumns, fileColumns, recordedDiff, type ChangedExample, type GateDiff } from "./changes";
import { ExampleMedia } from "./ExampleMedia";
import { formatDifference, formatScores, formatValue } from "./figures";
import { byAnchor, checksByImportance, isAnchorTheChampion, withAnchorOf, type ChangeCounts, type DecisionRecord, type SliceChange } from "./record";

/** The length of each list that is requested. The coordinator reads both models' results for each request. */
const EXAMPLES_LOADED = 200;
const EXAMPLES_SHOWN = 10;
const SLICES_SHOWN = 8;

export function ChangedExamples({ gate, record }: { gate: GateView; record: DecisionRecord }) {
  const [chosenCheck] = useParam("check");
  const [chosenScore] = useParam("score");
  const [goal] = useParam("goal");
  const [against, setAgainst] = useParam("against", record.champion ? "champion" : "anchor");
  const isAnchor = against === "anchor";
  const params = { check: chosenCheck || undefined, score: chosenScore || undefined, goal: goal || undefined, anchor: isAnchor || undefined, limit: EXAMPLES_LOADED };
  const query = useQuery(["gate-diff", gate.record, params], (signal) => getJson<GateDiff>(`gate-diff/${gate.task}`, params, signal), { intervalMs: 0 });
  const names = checksByImportance(record).map((it) => it.name);
  const recorded = isAnchor || chosenScore ? undefined : (chosenCheck ? [chosenCheck] : names).map((name) => recordedDiff(record, name)).find(Boolean);
  const diff = query.data ?? (query.error && recorded);
  const baseline = (isAnchor ? withAnchorOf(record, chosenCheck || names[0]).anchor : record.champion)?.label ?? against;

  // The menu keeps its columns while another choice loads or fails.
  const scores = useRef<string[]>([]);
  scores.current = diff?.scores ?? scores.current;
  // Without a choice, the coordinator takes a column if no check has a score per example.
  const isOfCheck = !diff || record.checks.some((it) => it.name === diff.check && it.metric === diff.metric);
  const score = chosenScore || (isOfCheck ? "" : diff.score);
  const columns = scores.current.filter((name) => name === score || !record.checks.some((it) => it.metric === name));
  const choose = (choice: string) => {
    const [kind = "", name] = choice.split(/=(.*)/s);
    setParams({ check: undefined, score: undefined, goal: undefined, [kind]: name });
  };
  const ranking = score ? [`--score=${score}`, ...(goal ? [`--goal=${goal}`] : [])] : chosenCheck ? ["--check", chosenCheck] : [];
  const cli = ["gate", "diff", gate.task, ...ranking, ...(isAnchor ? ["--anchor"] : [])];
  return (
    <>
      <div class="row gate-section">
        <h2 class="grow">Examples that changed against {baseline}</h2>
        {record.champion && byAnchor(record).some((it) => it.anchor && !isAnchorTheChampion(it)) && (
          <Segmented label="Baseline" options={[["champion", "Champion"], ["anchor", "Anchor"]]} value={against} onChange={setAgainst} />
        )}
        {names.length + columns.length > 1 && (
          <select aria-label="Rank by" value={score ? `score=${score}` : `check=${chosenCheck || diff?.check}`} onChange={(event) => choose(event.currentTarget.value)}>
            <optgroup label="Checks">{names.map((name) => <option key={name} value={`check=${name}`}>{name}</option>)}</optgroup>
            {columns.length > 0 && <optgroup label="Columns">{columns.map((name) => <option key={name} value={`score=${name}`}>{name}</option>)}</optgroup>}
          </select>
        )}
        {score && (
          <Segmented
            label="Direction"
            options={[["max", "Higher is better"], ["min", "Lower is better"]]}
            value={diff?.goal ?? goal}
            onChange={(next) => setParams({ score, goal: next })}
          />
        )}
        <CliCommand args={cli} />
      </div>
      {query.error && !diff && <ErrorBox error={query.error} onRetry={query.refresh} />}
      {query.error && diff && <Notice>These are only the examples that the decision record keeps: <Message text={query.error.message} /></Notice>}
      {!query.error && !diff && <Loading />}
      {diff && <ExampleTable diff={diff} baseline={baseline} isOfSet={record.checks.some((it) => it.metric === diff.score && it.stat === "set")} />}
      {diff && diff.slices.length > 0 && <SliceTable diff={diff} baseline={baseline} isShare={diff.is_share ?? recordedDiff(record, diff.check)?.is_share ?? false} />}
    </>
  );
}

function CountsBar({ counts: { worse, better, same, left_out } }: { counts: ChangeCounts }) {
  return (
    <div class="change-counts">
      <div class="change-bar" aria-hidden="true">
        {worse > 0 && <span class="tone-bad" style={{ flexGrow: worse }} />}
        {better > 0 && <span class="tone-good" style={{ flexGrow: better }} />}
        {same > 0 && <span style={{ flexGrow: same }} />}
      </div>
      <p>
        <b class="bad">{plural(worse, "example")} got worse</b>, <b class="good">{formatCount(better)} better</b>, {formatCount(same)} unchanged
        {left_out > 0 && `, ${formatCount(left_out)} left out`}
      </p>
    </div>
  );
}

function ChangedCell({ cells: [before, after] }: { cells: [string, string] }) {
  if (before === after) return <div class="example-text">{after}</div>;
  return <div class="example-text"><del>{before || "–"}</del> → <ins>{after || "–"}</ins></div>;
}

/** `isOfSet` says that a metric of the whole set has the same name as the score. */
function ExampleTable({ diff, baseline, isOfSet }: { diff: GateDiff; baseline: string; isOfSet: boolean }) {
  const [change, setChange] = useParam("change", "worse");
  const [extent, setExtent] = useParam("examples");
  const examples = diff.items.filter((it) => it.change === change);
  const shown = extent === "all" ? examples : examples.slice(0, EXAMPLES_SHOWN);
  const total = change === "better" ? diff.counts.better : diff.counts.worse;
  const scores = (it: ChangedExample) => formatScores(it.baseline.score, it.candidate.score);
  const files = fileColumns(examples);
  const shownFiles = files.filter((it) => it.missing === undefined);
  const media = distinctFileColumns(examples, shownFiles);
  const texts = exampleColumns(examples, diff.score).filter((name) => !shownFiles.some((it) => it.name === name));
  const textColumn = (name: string): Column<ChangedExample> => ({
    key: `column ${name}`,
    title: <div class="example-text">{name}</div>,
    render: (it) => <ChangedCell cells={cellsOf(it, name)} />,
  });
  const same = texts.filter((name) => !differsIn(examples, name)).map(textColumn);
  const changed = texts.filter((name) => differsIn(examples, name)).map(textColumn);
  const filesInRow = media.reduce((sum, it) => sum + (it.isShared ? 1 : 2), 0);
  const mediaColumns = media.map((column) => ({
    key: `file ${column.name}`,
    title: <div class="example-text">{column.name}</div>,
    render: (it: ChangedExample) => <ExampleMedia example={it} column={column} baseline={baseline} filesInRow={filesInRow} />,
  }));
  const scoreColumns: Column<ChangedExample>[] = [
    { key: "baseline", title: baseline, numeric: true, class: "muted", render: (it) => scores(it)[0] },
    { key: "candidate", title: "Candidate", numeric: true, render: (it) => <b class={it.change === "worse" ? "bad" : "good"}>{scores(it)[1]}</b> },
  ];
  const columns: Column<ChangedExample>[] = [
    { key: "id", title: "Example", render: (it) => <div class="example-text example-id mono">{it.id}</div> },
    // Files are wide, and would push the prediction and the scores out of view.
    ...(media.length > 0 ? [...changed, ...scoreColumns, ...mediaColumns, ...same] : [...same, ...changed, ...scoreColumns]),
  ];
  // On a phone the cells are stacked, and each needs its title.
  const labelled = columns.map((column) => ({ ...column, render: (it: ChangedExample) => <><div class="example-label">{column.title}</div>{column.render(it)}</> }));
  const title = (
    <>
      Examples
      <span class="muted check-measure">
        scored by {diff.score}{isOfSet && " per example, not the figure of the whole set"}
        {diff.score !== diff.metric && `, which stands in for ${diff.metric}`}{diff.goal === "min" && "; lower is better"}
        {diff.is_goal_assumed && <span class="warn">, assuming that higher is better</span>}
      </span>
    </>
  );
  const choice = <Segmented label="Change" options={[["worse", "Got worse"], ["better", "Got better"]]} value={change} onChange={setChange} />;
  return (
    <Card title={title} actions={choice} flush class="examples">
      <CountsBar counts={diff.counts} />
      <DataTable
        label="Changed examples"
        columns={labelled}
        rows={shown}
        rowKey={(it) => examples.indexOf(it)}
        empty={<EmptyState title={total === 0 ? `No example got ${change}` : "These examples are no longer available"} />}
      />
      {files.map(({ name, missing }) => missing && texts.includes(name) && <div key={name} class="table-foot">No preview for {name}: {missing}</div>)}
      {total > EXAMPLES_SHOWN && examples.length > 0 && (
        <div class="table-foot">
          The {formatCount(shown.length)} largest of {plural(total, "change")}
          {examples.length > EXAMPLES_SHOWN && (
            <button type="button" onClick={() => setExtent(extent === "all" ? "" : "all")}>{extent === "all" ? "Show fewer" : `Show ${examples.length}`}</button>
          )}
        </div>
      )}
    </Card>
  );
}

function SliceTable({ diff, baseline, isShare }: { diff: GateDiff; baseline: string; isShare: boolean }) {
  const slices = diff.slices.slice(0, SLICES_SHOWN);
  const loss = (it: SliceChange) => Math.abs(it.candidate - it.baseline);
  const largest = Math.max(...slices.map(loss));
  const columns: Column<SliceChange>[] = [
    { key: "slice", title: "Slice", render: (it) => <div class="example-text"><span class="muted">{it.column} =</span> {it.value || "(empty)"}</div> },
    { key: "examples", title: "Examples", numeric: true, class: "slice-size", render: (it) => formatCount(it.examples) },
    { key: "baseline", title: baseline, numeric: true, class: "muted", render: (it) => formatValue(it.baseline, isShare) },
    { key: "candidate", title: "Candidate", numeric: true, render: (it) => formatValue(it.candidate, isShare) },
    { key: "difference", title: "Difference", numeric: true, render: (it) => <b class="bad">{formatDifference(it.candidate - it.baseline, isShare)}</b> },
    { key: "bar", title: "", wide: true, render: (it) => <div class="loss-bar" style={{ width: `${(loss(it) / largest) * 100}%` }} /> },
  ];
  const title = <>Slices that lost most<span class="muted check-measure">means of {diff.score}, not tested for significance</span></>;
  return (
    <Card title={title} flush class="lost-slices">
      <DataTable label="Slices that lost most" columns={columns} rows={slices} rowKey={(it) => slices.indexOf(it)} />
    </Card>
  );
}
