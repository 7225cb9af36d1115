// The data of a line chart, and where it is drawn.

import { extent, padRange, type Range } from "./axes";

/** A band is wider than its first and last point by this many pixels, so that a single point has one. */
const BAND_OVERHANG = 5;

export interface ChartSeries {
  label: string;
  /** Ascending. Each series has its own x values. */
  x: number[];
  /** A value that is not finite leaves a gap. */
  y: number[];
  /** A colour token, such as `--bad` or `seriesColor(2)`; by default, the palette's next. */
  color?: string;
  shape?: "line" | "steps" | "points" | "line-points" | "area";
  dashed?: boolean;
  /** The values before smoothing, which are drawn faintly. */
  rawY?: number[];
  /** Each value's interval, which is shaded. An infinite end reaches the edge, and NaN leaves a gap. */
  band?: Range[];
  /** The name by which the chart's `highlight` selects it. */
  group?: string;
}

/** The plot area within a chart, in CSS pixels, and the mapping of values to it. */
export interface PlotFrame {
  left: number;
  top: number;
  width: number;
  height: number;
  xRange: Range;
  /** On a logarithmic axis, the exponents. */
  yRange: Range;
  logY: boolean;
}

export function xPixel({ xRange: [low, high], width }: PlotFrame, x: number): number {
  return ((x - low) / (high - low)) * width;
}

export function yPixel({ yRange: [low, high], height, logY }: PlotFrame, y: number): number {
  return ((high - (logY ? Math.log10(y) : y)) / (high - low)) * height;
}

export function xValue({ xRange: [low, high], width }: PlotFrame, pixel: number): number {
  return low + Math.min(1, Math.max(0, pixel / width)) * (high - low);
}

export function fitXRange(series: ChartSeries[]): Range {
  const [low, high] = extent(series.flatMap(({ x }) => [x[0] ?? NaN, x.at(-1) ?? NaN])) ?? [0, 1];
  if (low === high) return [low - 1, high + 1];
  return series.some(({ shape }) => shape?.endsWith("points")) ? padRange([low, high], 0.02) : [low, high];
}

/** Returns the range that shows all points within `xRange`, or `undefined` if none can be drawn. */
export function fitYRange(series: ChartSeries[], [from, to]: Range, logY: boolean): Range | undefined {
  const ends = series.flatMap(({ x, y, rawY, band = [] }) => {
    const isVisible = (value: number, index: number) => (x[index] ?? NaN) >= from && (x[index] ?? NaN) <= to && (!logY || value > 0);
    const lines = [rawY ?? y, band.map(([low]) => low), band.map(([, high]) => high)];
    return lines.flatMap((values) => extent(values.filter(isVisible)) ?? []);
  });
  const range = extent(logY ? ends.map(Math.log10) : ends);
  return range && padRange(range, 0.06);
}

/** The part of `Path2D` that draws a series. */
export interface PathSink {
  moveTo(x: number, y: number): void;
  lineTo(x: number, y: number): void;
}

/** Traces a series' line in plot pixels. A point without neighbours becomes a line of length 0, which a round cap shows as a dot. */
export function traceSeries(frame: PlotFrame, { x, y, shape }: ChartSeries, sink: PathSink): void {
  let previousTop = NaN;
  x.forEach((value, index) => {
    const [left, top] = [xPixel(frame, value), yPixel(frame, y[index] ?? NaN)];
    if (Number.isFinite(top)) {
      if (!Number.isFinite(previousTop) || shape === "points") sink.moveTo(left - 0.01, top);
      else if (shape === "steps") sink.lineTo(left, previousTop);
      sink.lineTo(left, top);
    }
    previousTop = top;
  });
}

/** Traces the outline of each unbroken part of a series' band, in plot pixels. */
export function traceBand(frame: PlotFrame, { x, band = [] }: ChartSeries, sink: PathSink): void {
  const pixel = (value: number) => Math.min(frame.height, Math.max(0, yPixel(frame, value)));
  const parts: { left: number; top: number; bottom: number }[][] = [[]];
  band.forEach(([low, high], index) => {
    const edge = { left: xPixel(frame, x[index] ?? NaN), top: pixel(high), bottom: pixel(low) };
    if (Object.values(edge).every(Number.isFinite)) parts.at(-1)?.push(edge);
    else parts.push([]);
  });

  for (const part of parts) {
    const [first, last] = [part[0], part.at(-1)];
    if (!first || !last) continue;
    const edges = [{ ...first, left: first.left - BAND_OVERHANG }, ...part, { ...last, left: last.left + BAND_OVERHANG }];
    sink.moveTo(first.left - BAND_OVERHANG, first.bottom);
    for (const { left, top } of edges) sink.lineTo(left, top);
    for (const { left, bottom } of edges.toReversed()) sink.lineTo(left, bottom);
  }
}
