// Several runs side by side: the parameters that differ, their metrics, and their curves overlaid.

import "./compare.css";

import { useState } from "preact/hooks";
import { useRpc, type ComparedRun, type CompareRunsResponse, type ExperimentRun } from "../../api";
import { CurveGrid, useCurves } from "../../charts/MetricCharts";
import { targetLabel } from "../../charts/panels";
import { Card, DataTable, EmptyState, Facts, Icon, Loaded, Message, Notice, numberOrText, Page, Segmented, StateIcon, type Column } from "../../components";
import { columnFormat, entryOf, plural } from "../../format";
import { links, runOf, useListParam, useParam } from "../../router";
import { seriesColor } from "../../theme";
import { RunTags } from "../run/RunTags";
import { differingParams } from "../runs/fields";
import { comparedMetrics, describeChanges, paramNames, type ComparedMetric } from "./table";

/** The table shows at most this many parameters, and as many metrics. */
const COLUMNS_MAX = 60;

interface Row {
  item: ComparedRun;
  run: ExperimentRun;
  /** The position among the compared runs, which gives the colour. */
  index: number;
}

function heading(kind: string, name: string) {
  return <span class="field-title" title={name}><small>{kind}</small><span class="truncate">{name}</span></span>;
}

function paramColumn(name: string): Column<Row> {
  const valueOf = ({ run }: Row) => entryOf(run.params, name);
  return {
    key: `params.${name}`,
    title: heading("parameter", name),
    sort: (row) => numberOrText(valueOf(row)),
    render: (row) => <div class="truncate param-value" title={valueOf(row)}>{valueOf(row) ?? <span class="muted">–</span>}</div>,
  };
}

function metricColumn({ key, values, winner, lowerIsBetter }: ComparedMetric, statistic: string): Column<Row> {
  const format = columnFormat(values);
  return {
    key: `metrics.${key}`,
    title: heading(statistic === "best" && lowerIsBetter !== undefined ? (lowerIsBetter ? "lowest" : "highest") : "last", key),
    numeric: true,
    sort: ({ index }) => values[index],
    render: ({ index }) => {
      const value = values[index];
      if (value === undefined) return <span class="muted">–</span>;
      return value === winner ? <b class="winner" title={`${value}, the best of these runs`}>{format(value)}</b> : <span title={String(value)}>{format(value)}</span>;
    },
  };
}

function RunCell({ row: { item, run, index } }: { row: Row }) {
  const [hidden, , toggle] = useListParam("hide");
  const detail = run.run?.command || (run.run?.git?.subject ?? run.mlflow?.experiment ?? run.label);
  return (
    <div class="compared-run">
      <input
        type="checkbox"
        aria-label={`Show the curves of ${targetLabel(item)}`}
        style={{ accentColor: `var(${seriesColor(index)})` }}
        checked={!hidden.includes(run.target)}
        onChange={() => toggle(run.target)}
      />
      <a class="truncate" href={run.mlflow ? links.mlflow(run.target) : links.run(runOf(run.target))}><b>{targetLabel(item)}</b></a>
      {run.state !== "succeeded" && <StateIcon state={run.run?.outcome || run.state} />}
      {run.run && <RunTags run={run.run} />}
      <span class="truncate grow muted" title={detail}>{detail}</span>
    </div>
  );
}

/** Has its own request, so that polls of the curves and zooming do not compare the code again. */
function Changes({ targets }: { targets: string[] }) {
  const { data } = useRpc("Experiments/CompareRuns", { targets, summary_only: true, changes: true, skip_unknown: true }, { intervalMs: 0 });
  const changes = data?.items.flatMap((item) => item.changes ?? []) ?? [];
  return !changes[0] ? null : (
    <Card title={`What differs from ${changes[0].base_run}`} class="compared-changes">
      <Facts items={changes.map((it) => [it.run, describeChanges(it).map((line) => <div key={line}><Message text={line} /></div>)])} />
    </Card>
  );
}

function Comparison({ curves, onRemove }: { curves: CompareRunsResponse; onRemove: (index: number) => void }) {
  const [hidden] = useListParam("hide");
  const [paramChoice, setParamChoice] = useParam("params");
  const [statistic, setStatistic] = useParam("values", "last");
  const [hovered, setHovered] = useState<string>();
  const rows = curves.items.flatMap((item, index) => (item.summary ? [{ item, run: item.summary, index }] : []));
  const allParams = paramNames(curves.items);
  const differing = differingParams(rows.map(({ run }) => run), allParams);
  const params = paramChoice === "all" || rows.length === 1 ? allParams : differing;
  const metrics = comparedMetrics(curves.items, statistic === "best" ? "best" : "last");
  const omitted = Math.max(0, params.length - COLUMNS_MAX) + Math.max(0, metrics.length - COLUMNS_MAX);
  const remove = ({ item, index }: Row) => (
    <button type="button" class="quiet" aria-label={`Remove ${targetLabel(item)}`} title="Remove from the comparison" onClick={() => { setHovered(undefined); onRemove(index); }}>
      <Icon name="cross" size={12} />
    </button>
  );
  const columns: Column<Row>[] = [
    { key: "name", title: "Run", class: "compared-name", sort: ({ item }) => targetLabel(item), render: (row) => <RunCell row={row} /> },
    ...params.slice(0, COLUMNS_MAX).map(paramColumn),
    ...metrics.slice(0, COLUMNS_MAX).map((metric) => metricColumn(metric, statistic)),
    { key: "remove", title: <span class="visually-hidden">Remove</span>, class: "compared-remove", render: remove },
  ];
  const controls = (
    <>
      <Segmented label="Parameters" options={[["", `Differing parameters (${differing.length})`], ["all", `All (${allParams.length})`]]} value={paramChoice} onChange={setParamChoice} />
      <Segmented label="Metric values" options={[["last", "Last values"], ["best", "Best"]]} value={statistic} onChange={setStatistic} />
    </>
  );
  return (
    <>
      {curves.items.map(({ unknown }, index) => unknown !== undefined && (
        <Notice key={index} tone="bad">
          <div class="row">
            <span class="grow"><Message text={unknown} /></span>
            <button type="button" onClick={() => onRemove(index)}>Remove</button>
          </div>
        </Notice>
      ))}
      <Card title={plural(rows.length, "run")} actions={controls} class="compared-table" flush>
        <DataTable label="Compared runs" columns={columns} rows={rows} rowKey={({ index }) => index} onRowHover={(row) => setHovered(row?.run.target)} />
        {omitted > 0 && <div class="table-foot">The table leaves out {plural(omitted, "column")}. The command above prints them all.</div>}
      </Card>
      {rows.length > 1 && <Changes key={rows.map(({ run }) => run.state).join()} targets={rows.map(({ run }) => run.target)} />}
      <CurveGrid curves={curves} hidden={hidden} highlight={hovered !== undefined && hidden.includes(hovered) ? undefined : hovered} />
    </>
  );
}

export function CompareScreen() {
  const [targets, setTargets] = useListParam("runs");
  const query = useCurves(targets);
  // The rows on screen may still be those of the previous list.
  const remove = (index: number) => query.isLoading || setTargets(targets.toSpliced(index, 1));
  return (
    <Page title="Compare" crumbs={[{ label: "Runs", href: links.runs() }]} cli={targets.length > 0 ? ["compare", ...targets] : undefined}>
      {targets.length > 0 ? <Loaded query={query}>{(curves) => <Comparison curves={curves} onRemove={remove} />}</Loaded> : (
        <Card>
          <EmptyState title="No runs to compare">Select some among the <a href={links.runs()}>runs</a> or the <a href={links.mlflow()}>MLflow runs</a>.</EmptyState>
        </Card>
      )}
    </Page>
  );
}
