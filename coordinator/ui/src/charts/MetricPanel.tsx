// The card of one metric or GPU quantity.

import { useMemo } from "preact/hooks";
import { Icon } from "../components/Icon";
import { formatBytes, formatNumber, formatPercent } from "../format";
import { setParams } from "../router";
import { seriesColor } from "../theme";
import type { Range } from "./axes";
import { LineChart } from "./LineChart";
import { curvePoints, legendLabel, type Panel, type XAxis } from "./panels";

/** Among several curves, the labels of more markers would cover each other. */
const RESUME_MARKERS_MAX = 2;
const X_KINDS = { step: "integer", elapsed: "duration", time: "time" } as const;

/** How the user wants the curves drawn. */
export interface ChartSettings {
  axis: XAxis;
  smoothing: number;
  logY: boolean;
  zoom: Range | undefined;
  /** The metric whose chart has the full width. */
  expanded: string;
  /** The target whose curves stand out. */
  highlight: string | undefined;
}

function useSeries(panel: Panel, axis: XAxis, smoothing: number, shape?: "area") {
  return useMemo(
    () => panel.curves.map((one) => ({ ...curvePoints(one, axis, smoothing), label: legendLabel(one), group: one.target, color: seriesColor(one.colorIndex), shape })),
    [panel, axis, smoothing],
  );
}

function zoomTo(range: Range | undefined): void {
  setParams({ zoom: range?.join("..") });
}

export function MetricPanel({ panel, settings, height }: { panel: Panel; settings: ChartSettings; height: number }) {
  const { axis, logY } = settings;
  const series = useSeries(panel, axis, settings.smoothing);
  const only = panel.curves.length === 1 ? panel.curves[0]?.curve : undefined;
  const resumes = panel.curves.flatMap(({ curve, label }) => curve.resumed_at.map((x) => ({ x, label: only ? "resumed" : `${label.split(" ")[0]} resumed` })));
  const isExpanded = settings.expanded === panel.name;
  const hasValue = (test: (value: number) => boolean) => panel.curves.some(({ curve }) => curve.values.some(test));
  const warning = hasValue((value) => !Number.isFinite(value))
    ? "has NaN or ∞"
    : logY && hasValue((value) => value <= 0) && (hasValue((value) => value > 0) ? "values ≤ 0 hidden" : "linear scale");
  return (
    <section class={isExpanded ? "card panel expanded" : "card panel"}>
      <div class="panel-head">
        <h3 class="truncate" title={panel.name}>{panel.name}</h3>
        <span class="grow warn small nowrap">{warning}</span>
        {only?.last && <span class="number muted" title="The last value">{formatNumber(panel.curves[0]?.latest)}</span>}
        <button type="button" class="quiet" aria-label={`${isExpanded ? "Shrink" : "Expand"} ${panel.name}`} onClick={() => setParams({ expand: isExpanded ? undefined : panel.name })}>
          <Icon name="expand" size={12} />
        </button>
      </div>
      <LineChart
        label={panel.name}
        series={series}
        xKind={X_KINDS[axis]}
        xLabel="step"
        xRange={settings.zoom}
        logY={logY}
        height={isExpanded ? 440 : height}
        syncKey={axis}
        markers={axis === "step" && (only || resumes.length <= RESUME_MARKERS_MAX) ? resumes : undefined}
        legend
        highlight={settings.highlight}
        onZoom={zoomTo}
      />
    </section>
  );
}

/** Compares a metric that several tasks or runs report once. The coordinator limits and orders the tasks. */
export function BarPanel({ panel, highlight }: { panel: Panel; highlight: string | undefined }) {
  const bars = panel.curves.map((one) => ({ ...one, value: one.curve.last?.value ?? NaN }));
  const finite = bars.map(({ value }) => value).filter(Number.isFinite);
  const [low, high] = [Math.min(0, ...finite), Math.max(0, ...finite)];
  const percent = (length: number) => `${Number.isFinite(length) ? (100 * length) / (high - low || 1) : 0}%`;
  return (
    <section class="card panel">
      <div class="panel-head">
        <h3 class="truncate" title={panel.name}>{panel.name}</h3>
      </div>
      <div class="bars">
        {bars.map(({ label, value, colorIndex, target }, index) => (
          <div key={index} class={highlight === undefined || highlight === target ? undefined : "dimmed"}>
            <span class="truncate muted" title={label}>{label}</span>
            <span class="bar-track">
              <span style={{ marginLeft: percent(Math.min(value, 0) - low), width: percent(Math.abs(value)), background: `var(${seriesColor(colorIndex)})` }} />
            </span>
            <span class="number">{formatNumber(value)}</span>
          </div>
        ))}
      </div>
    </section>
  );
}

/** GPU samples have no step, so they are drawn by elapsed time when the metrics are drawn by step. */
export function GpuPanel({ panel, settings }: { panel: Panel; settings: ChartSettings }) {
  const axis = settings.axis === "step" ? "elapsed" : settings.axis;
  const series = useSeries(panel, axis, 0, panel.curves.length === 1 ? "area" : undefined);
  const isRatio = panel.name === "utilization";
  const title = `GPU ${panel.name.replace(/_bytes$/, "").replaceAll("_", " ")}`;
  return (
    <section class="card panel" style={{ order: isRatio ? 0 : 1 }}>
      <div class="panel-head">
        <h3 class="truncate">{title}</h3>
      </div>
      <LineChart
        label={title}
        series={series}
        xKind={X_KINDS[axis]}
        xRange={axis === settings.axis ? settings.zoom : undefined}
        formatY={isRatio ? formatPercent : panel.name.endsWith("_bytes") ? formatBytes : undefined}
        yRange={[0, isRatio ? 1 : null]}
        height={130}
        syncKey={axis}
        legend
        highlight={settings.highlight}
        onZoom={axis === settings.axis ? zoomTo : undefined}
      />
    </section>
  );
}
