// Draws a line chart's axes and series with uPlot.

import uPlot from "uplot";
import { formatTick, formatXTick, linearTicks, logTicks, xTicks, type AxisKind, type Range } from "./axes";
import { traceBand, traceSeries, type ChartSeries, type PlotFrame } from "./geometry";

const PADDING = { top: 8, right: 18 };
const X_AXIS_HEIGHT = 24;
const TICK_CHARACTER_WIDTH = 6.6;
/** With more series, lines are thinner and values before smoothing are left out. */
const FEW_SERIES = 10;

export interface PlotSpec {
  series: (ChartSeries & { color: string })[];
  width: number;
  height: number;
  xKind: AxisKind;
  xRange: Range;
  yRange: Range;
  logY: boolean;
  formatY?: (value: number) => string;
}

function yAxisTicks({ yRange, logY, height, formatY = formatTick }: PlotSpec): { splits: number[]; labels: string[] } {
  const splits = (logY ? logTicks : linearTicks)(yRange, Math.max(3, height / 34));
  return { splits, labels: splits.map((tick) => formatY(logY ? 10 ** tick : tick)) };
}

export function plotFrame(spec: PlotSpec): PlotFrame {
  const { width, height, xRange, yRange, logY } = spec;
  const left = Math.ceil(Math.max(5, ...yAxisTicks(spec).labels.map((label) => label.length)) * TICK_CHARACTER_WIDTH) + 10;
  return { left, top: PADDING.top, width: width - left - PADDING.right, height: height - PADDING.top - X_AXIS_HEIGHT, xRange, yRange, logY };
}

interface Stroke {
  series: ChartSeries;
  color: string;
  width: number;
  alpha: number;
}

/** Returns what to draw, from back to front. */
function strokesOf(all: PlotSpec["series"], plotWidth: number): Stroke[] {
  const hasFew = all.length <= FEW_SERIES;
  const raw = all.flatMap((series) => (series.rawY && hasFew ? [{ series: { ...series, y: series.rawY }, color: series.color, width: 1, alpha: 0.2 }] : []));
  return raw.concat(all.flatMap((series) => {
    const isThin = !hasFew || (series.x.length > plotWidth / 2 && !series.rawY);
    const line = { series, color: series.color, width: isThin ? 1 : 1.6, alpha: isThin && all.length > 1 ? 0.75 : 1 };
    const dots = { ...line, series: { ...series, shape: "points" as const, dashed: false, band: series.x.length === 1 ? series.band : undefined }, width: 6.5 };
    return series.shape === "points" || series.x.length === 1 ? [dots] : series.shape === "line-points" ? [line, dots] : [line];
  }));
}

function seriesPaths(plot: uPlot, frame: PlotFrame, series: ChartSeries): uPlot.Series.Paths {
  const { left, top, width, height } = plot.bbox;
  const traced = (trace: typeof traceSeries) => {
    const [inPlot, onCanvas] = [new Path2D(), new Path2D()];
    trace(frame, series, inPlot);
    onCanvas.addPath(inPlot, { a: devicePixelRatio, d: devicePixelRatio, e: left, f: top });
    return onCanvas;
  };
  const stroke = traced(traceSeries);
  const clip = new Path2D();
  clip.rect(left, top - 4, width, height + 8);
  if (series.shape !== "area") return { stroke, fill: series.band ? traced(traceBand) : null, clip };
  const fill = new Path2D();
  let previous: [number, number] = [0, 0];
  const toCanvas = (x: number, y: number): [number, number] => [left + x * devicePixelRatio, top + y * devicePixelRatio];
  traceSeries(frame, series, {
    moveTo: (x, y) => (previous = toCanvas(x, y)),
    lineTo(x, y) {
      fill.moveTo(previous[0], top + height);
      fill.lineTo(...previous);
      fill.lineTo(...(previous = toCanvas(x, y)));
      fill.lineTo(previous[0], top + height);
    },
  });
  return { stroke, fill, clip };
}

/** Draws into `container`. The series have their own x values, which needs uPlot's mode 2. */
export function createPlot(container: HTMLElement, spec: PlotSpec, frame: PlotFrame): uPlot {
  const style = getComputedStyle(document.documentElement);
  const token = (name: string) => style.getPropertyValue(name).trim();
  const axis = { font: `11px ${token("--font")}`, stroke: token("--muted"), ticks: { show: false }, gap: 6 };
  const xSplits = xTicks(spec.xKind, spec.xRange, Math.max(2, frame.width / 64));
  const xStep = (xSplits[1] ?? spec.xRange[1]) - (xSplits[0] ?? spec.xRange[0]);
  const yTicks = yAxisTicks(spec);
  const strokes = strokesOf(spec.series, frame.width);
  const options: uPlot.Options = {
    mode: 2,
    width: spec.width,
    height: spec.height,
    padding: [PADDING.top, PADDING.right, 0, 0],
    cursor: { show: false },
    legend: { show: false },
    scales: { x: { time: false, range: spec.xRange }, y: { range: spec.yRange } },
    axes: [
      { ...axis, size: X_AXIS_HEIGHT, grid: { show: false }, splits: xSplits, values: () => xSplits.map((tick) => formatXTick(spec.xKind, tick, xStep)) },
      { ...axis, size: frame.left, grid: { stroke: token("--border"), width: 1 }, splits: yTicks.splits, values: () => yTicks.labels },
    ],
    series: [{}, ...strokes.map(({ series, color, width, alpha }): uPlot.Series => ({
      facets: [{ scale: "x", auto: false }, { scale: "y", auto: false }],
      stroke: token(color),
      fill: /^#\w{6}$/.test(token(color)) ? `${token(color)}1f` : undefined,
      width,
      alpha,
      cap: "round",
      dash: series.dashed ? [4 * devicePixelRatio, 4 * devicePixelRatio] : undefined,
      points: { show: false },
      paths: (plot) => seriesPaths(plot, frame, series),
    }))],
  };
  const data = [null, ...strokes.map(({ series }) => [series.x, series.y])];
  return new uPlot(options, data as unknown as uPlot.AlignedData, container);
}
