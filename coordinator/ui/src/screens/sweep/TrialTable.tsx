import { useState } from "preact/hooks";
import type { Sweep, Trial } from "../../api";
import { Chip, DataTable, Elapsed, EmptyState, Message, numberOrText, sortRows, StateBadge, type Column } from "../../components";
import { columnFormat, entryOf, formatCount, formatNumber, plural } from "../../format";
import { links, useParam } from "../../router";
import { useSelection } from "../runs/Selection";
import { scoredAt } from "./score";

const ROWS_PER_PAGE = 200;

function note({ cached, reason, score_note }: Trial): string {
  return [cached && "cached", reason, score_note].filter(Boolean).join(", ");
}

function paramColumn(name: string): Column<Trial> {
  const valueOf = (trial: Trial) => numberOrText(entryOf(trial.params, name));
  const render = (trial: Trial) => {
    const value = valueOf(trial);
    return <div class="truncate param-value" title={entryOf(trial.params, name)}>{typeof value === "number" ? formatNumber(value) : value}</div>;
  };
  return { key: `params.${name}`, title: name, class: "number", sort: valueOf, render };
}

interface TrialTableProps {
  label: string;
  sweep: Sweep;
  trials: Trial[];
  onHover?: (task: string | undefined) => void;
}

export function TrialTable({ label, sweep, trials, onHover }: TrialTableProps) {
  const [limit, setLimit] = useState(ROWS_PER_PAGE);
  const [order] = useParam("sort");
  const formatScore = columnFormat(sweep.trials.map(({ value }) => value));
  const curveColumn = (key: "last_value" | "best_value", title: string): Column<Trial> =>
    ({ key, title, numeric: true, class: "muted", sort: (trial) => trial[key], render: (trial) => formatScore(trial[key]) });
  const name = (trial: Trial) => (
    <>
      <a class="run-name" href={links.logs(trial.task)} title="Show its log">#{trial.number}</a>
      {trial.task === sweep.best?.task && <Chip tone="good">best</Chip>}
    </>
  );
  const columns: Column<Trial>[] = [
    { key: "number", title: "Trial", sort: (trial) => trial.number, render: name },
    { key: "status", title: "Status", sort: (trial) => trial.status, render: (trial) => <StateBadge state={trial.status} /> },
    { key: "value", title: `Score (${sweep.progress?.metric ?? ""})`, numeric: true, sort: (trial) => trial.value, render: (trial) => <b>{formatScore(trial.value)}</b> },
    { key: "scored_at", title: "Scored at", class: "muted scored-at", render: (trial) => scoredAt(trial, sweep.progress) },
    curveColumn("last_value", "Last"),
    curveColumn("best_value", "Best"),
    ...sweep.parameters.map(paramColumn),
    { key: "note", title: "Note", wide: true, class: "muted", render: (trial) => <Message text={note(trial)} /> },
    {
      key: "duration",
      title: "Duration",
      numeric: true,
      class: "muted",
      sort: (trial) => (trial.ended_ms && trial.started_ms ? trial.ended_ms - trial.started_ms : undefined),
      render: (trial) => <Elapsed startedMs={trial.started_ms} endedMs={trial.ended_ms} />,
    },
  ];
  // All trials are sorted before the first are taken.
  const sort = columns.find(({ key }) => key === order.replace(/^-/, ""))?.sort;
  const rows = (typeof sort === "function" ? sortRows(trials, sort, order.startsWith("-")) : trials).slice(0, limit);
  const selection = useSelection(rows, (trial) => trial.task);
  return (
    <>
      <DataTable
        label={label}
        columns={[selection.column, ...columns]}
        rows={rows}
        rowKey={(trial) => trial.task}
        rowClass={selection.rowClass}
        onRowHover={onHover && ((trial) => onHover(trial?.task))}
        empty={<EmptyState title={sweep.trials.length > 0 ? "No trial is within the selected ranges" : "No trials yet"} />}
      />
      {trials.length > limit && (
        <div class="table-foot">
          {formatCount(limit)} of {plural(trials.length, "trial")}
          <button type="button" onClick={() => setLimit(limit + ROWS_PER_PAGE)}>Show more</button>
        </div>
      )}
    </>
  );
}
