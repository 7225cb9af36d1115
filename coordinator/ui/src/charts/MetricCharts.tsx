// A chart for each metric of some runs, with the GPUs' charts beneath. The settings are kept in the URL.

import { useEffect, useMemo, useState } from "preact/hooks";
import { useRpc, type CompareRunsResponse, type Query } from "../api";
import { Message } from "../components/Message";
import { EmptyState, Loaded, Notice } from "../components/Notices";
import { Card, Stats } from "../components/Page";
import { SearchInput } from "../components/SearchInput";
import { Segmented } from "../components/Tabs";
import { formatCount, formatNumber, plural } from "../format";
import { setParams, useParam, useRoute } from "../router";
import { BarPanel, GpuPanel, MetricPanel, type ChartSettings } from "./MetricPanel";
import { gpuPanels, metricPanels, parseRange, type Panel } from "./panels";

const PANELS_PER_PAGE = 24;
const SMOOTHING_MAX = 0.99;
const NOTES_MAX = 5;
/** How long after the end of a task its last points may still arrive. */
const SEALING_MS = 30_000;

function chartSettings(params: URLSearchParams, highlight?: string): ChartSettings {
  const axis = params.get("x");
  return {
    axis: axis === "elapsed" || axis === "time" ? axis : "step",
    smoothing: Math.min(SMOOTHING_MAX, Math.max(0, Number(params.get("smooth")) || 0)),
    logY: params.get("y") === "log",
    zoom: parseRange(params.get("zoom") ?? ""),
    expanded: params.get("expand") ?? "",
    highlight,
  };
}

/** Returns the panels that match the search, and those of them that are on the current page. */
function selectPanels(panels: Panel[], params: URLSearchParams) {
  const search = (params.get("metric") ?? "").toLowerCase();
  const matching = panels.filter(({ name }) => name.toLowerCase().includes(search));
  const lastPage = Math.max(0, Math.ceil(matching.length / PANELS_PER_PAGE) - 1);
  const page = Math.min(lastPage, Math.max(0, Math.floor(Number(params.get("charts"))) || 0));
  return { matching, page, lastPage, shown: matching.slice(page * PANELS_PER_PAGE, (page + 1) * PANELS_PER_PAGE) };
}

/** Loads the targets' curves, with points for the charts that the URL selects. */
export function useCurves(targets: string[], live = false): Query<CompareRunsResponse> {
  const { params } = useRoute();
  const { axis, zoom } = chartSettings(params);
  // The first response lists all metrics. If they do not fit on a page, later requests name those shown, which then get more points.
  const [known, setKnown] = useState<Panel[]>([]);
  const names = selectPanels(known, params).shown.map(({ name }) => name);
  const [from_step, to_step] = axis === "step" && zoom ? zoom : [];
  const request = targets.length > 0 ? { targets, names, from_step, to_step, skip_unknown: targets.length > 1 } : null;
  const isSettled = ({ items }: CompareRunsResponse) => !live && items.every(({ summary }) => !summary || (summary.ended_ms && Date.now() - summary.ended_ms > SEALING_MS));
  const query = useRpc("Experiments/CompareRuns", request, { intervalMs: 3000, keepPrevious: true, isSettled });
  useEffect(() => {
    const panels = metricPanels(query.data?.items ?? []);
    setKnown((last) => (panels.length > PANELS_PER_PAGE ? panels : last.length > 0 ? [] : last));
  }, [query.data]);
  return query;
}

function Toolbar({ settings }: { settings: ChartSettings }) {
  const [search] = useParam("metric");
  return (
    <div class="row chart-toolbar">
      <SearchInput label="Search metrics" value={search} onChange={(metric) => setParams({ metric, charts: undefined })} />
      <span class="grow" />
      {settings.zoom && <button type="button" onClick={() => setParams({ zoom: undefined })}>Reset zoom</button>}
      <label class="muted">
        Smoothing
        <input type="range" min={0} max={SMOOTHING_MAX} step={0.03} value={settings.smoothing} onInput={(event) => setParams({ smooth: Number(event.currentTarget.value) || undefined })} />
        <span class="number">{settings.smoothing.toFixed(2)}</span>
      </label>
      <Segmented label="Y axis" options={[["", "Linear"], ["log", "Log"]]} value={settings.logY ? "log" : ""} onChange={(y) => setParams({ y })} />
      <Segmented
        label="X axis"
        options={[["step", "Step"], ["elapsed", "Elapsed"], ["time", "Time"]]}
        value={settings.axis}
        onChange={(x) => setParams({ x: x === "step" ? undefined : x, zoom: undefined })}
      />
    </div>
  );
}

interface CurveGridProps {
  curves: CompareRunsResponse;
  /** Targets whose curves are left out. The others keep their colours. */
  hidden?: string[];
  /** The target whose curves stand out. */
  highlight?: string;
}

export function CurveGrid({ curves: { items }, hidden = [], highlight }: CurveGridProps) {
  const { params } = useRoute();
  const settings = chartSettings(params, highlight);
  const [panels, gpus] = useMemo(() => {
    const visible = (all: Panel[]) => all.map((panel) => ({ ...panel, curves: panel.curves.filter(({ target }) => !hidden.includes(target)) }));
    return [visible(metricPanels(items)), visible(gpuPanels(items))] as const;
  }, [items, hidden.join()]);
  const { matching, shown, page, lastPage } = selectPanels(panels, params);
  const isSingleValue = (panel: Panel) => items.length === 1 && panel.isScalar && panel.curves.length === 1;
  const [values, charts] = [shown.filter(isSingleValue), shown.filter((panel) => !isSingleValue(panel))];
  const notes = [...new Set(items.flatMap((item) => item.notes))];
  return (
    <div class="stack metric-charts">
      {notes.length > 0 && (
        <Notice>
          {notes.slice(0, NOTES_MAX).map((note) => <p key={note}><Message text={note} /></p>)}
          {notes.length > NOTES_MAX && <p>and {plural(notes.length - NOTES_MAX, "more note")}</p>}
        </Notice>
      )}
      {panels.length + gpus.length > 0 && <Toolbar settings={settings} />}
      {panels.length === 0 && (
        <Card>
          <EmptyState title="No metrics">
            Metrics appear here when a stage logs to MLflow or TensorBoard, or appends JSON lines to <code>$RUNYARD_METRICS</code>.
          </EmptyState>
        </Card>
      )}
      {panels.length > 0 && matching.length === 0 && <Card><EmptyState title="No metric matches the search" /></Card>}
      {charts.length > 0 && (
        <div class="panels">
          {charts.map((panel) => panel.isScalar
            ? <BarPanel key={panel.name} panel={panel} highlight={highlight} />
            : <MetricPanel key={panel.name} panel={panel} settings={settings} height={charts.length > 2 ? 200 : 280} />)}
        </div>
      )}
      {gpus.length > 0 && <div class="panels">{gpus.map((panel) => <GpuPanel key={panel.name} panel={panel} settings={settings} />)}</div>}
      {values.length > 0 && <Stats items={values.map(({ name, curves: [one] }) => [name, formatNumber(one?.curve.last?.value), one?.curve.task && one.label])} />}
      {lastPage > 0 && (
        <div class="row">
          <span class="grow muted">Metrics {formatCount(page * PANELS_PER_PAGE + 1)} to {formatCount(page * PANELS_PER_PAGE + shown.length)} of {formatCount(matching.length)}</span>
          <button type="button" disabled={page === 0} onClick={() => setParams({ charts: page - 1 || undefined })}>Previous</button>
          <button type="button" disabled={page === lastPage} onClick={() => setParams({ charts: page + 1 })}>Next</button>
        </div>
      )}
    </div>
  );
}

function LoadedCurves({ targets, live }: { targets: string[]; live?: boolean }) {
  return <Loaded query={useCurves(targets, live)}>{(curves) => <CurveGrid curves={curves} />}</Loaded>;
}

/** `targets` are runs, stages, tasks, attempts or MLflow run IDs. `live` says that they are running, as after a retry. */
export function MetricCharts({ targets, live }: { targets: string[]; live?: boolean }) {
  // The key discards the curves of the previous targets.
  return <LoadedCurves key={targets.join()} targets={targets} live={live} />;
}
