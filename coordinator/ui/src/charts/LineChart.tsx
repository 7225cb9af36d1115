import "./charts.css";

import { useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { formatNumber } from "../format";
import { seriesColor, useTheme } from "../theme";
import type { AxisKind, Range } from "./axes";
import { ChartCursor } from "./ChartCursor";
import { fitXRange, fitYRange, traceSeries, xPixel, type ChartSeries, type PlotFrame } from "./geometry";
import { createPlot, plotFrame, type PlotSpec } from "./plot";
import { useWidth } from "./useWidth";

export type { ChartSeries } from "./geometry";

const LEGEND_ITEMS_SHOWN = 6;

interface LineChartProps {
  label: string;
  /** The chart is drawn again whenever this is another array. */
  series: ChartSeries[];
  xKind?: AxisKind;
  /** What an integer x counts, such as `step`. */
  xLabel?: string;
  xRange?: Range;
  formatY?: (value: number) => string;
  /** Fixed ends of a linear y axis; `null` follows the data. */
  yRange?: [number | null, number | null];
  /** Ignored if no value is positive. */
  logY?: boolean;
  height?: number;
  /** Charts with the same key share their cursor. */
  syncKey?: string;
  /** Vertical lines. */
  markers?: { x: number; label: string }[];
  /** Shown by default if there are several series. */
  legend?: boolean;
  /** Dims all series but those of this `group`. */
  highlight?: string;
  /** Receives a range that the user drags over, and `undefined` after a double click. */
  onZoom?: (range: Range | undefined) => void;
}

function plotSpec(props: LineChartProps, width: number, height: number): PlotSpec {
  const series = props.series.map((one, index) => ({ ...one, color: one.color ?? seriesColor(index) })).filter(({ x }) => x.length > 0);
  const xRange = props.xRange ?? fitXRange(series);
  const logRange = props.logY ? fitYRange(series, xRange, true) : undefined;
  const fitted = fitYRange(series, xRange, false) ?? [0, 1];
  const [low, high] = [props.yRange?.[0] ?? fitted[0], props.yRange?.[1] ?? fitted[1]];
  const yRange = logRange ?? [low, high > low ? high : low + 1];
  return { series, width, height, xKind: props.xKind ?? "integer", xRange, yRange, logY: logRange !== undefined, formatY: props.formatY };
}

function svgPath(frame: PlotFrame, series: ChartSeries): string {
  let path = "";
  traceSeries(frame, series, { moveTo: (x, y) => (path += `M${x} ${y}`), lineTo: (x, y) => (path += `L${x} ${y}`) });
  return path;
}

interface LegendProps {
  items: Pick<ChartSeries, "label" | "color" | "shape">[];
  /** Receives the label under the pointer. */
  onHover?: (label: string | undefined) => void;
}

export function Legend({ items, onHover }: LegendProps) {
  const [isOpen, setOpen] = useState(false);
  const isLong = items.length > LEGEND_ITEMS_SHOWN + 1;
  return (
    <div class="chart-legend">
      {(isLong && !isOpen ? items.slice(0, LEGEND_ITEMS_SHOWN) : items).map(({ label, color, shape }, index) => (
        <span key={index} title={label} onMouseEnter={() => onHover?.(label)} onMouseLeave={() => onHover?.(undefined)}>
          <span class="swatch" data-shape={shape} style={{ background: `var(${color ?? seriesColor(index)})` }} />
          <span class="truncate">{label}</span>
        </span>
      ))}
      {isLong && <button type="button" aria-expanded={isOpen} onClick={() => setOpen(!isOpen)}>{isOpen ? "Show fewer" : `${items.length - LEGEND_ITEMS_SHOWN} more`}</button>}
    </div>
  );
}

export function LineChart(props: LineChartProps) {
  const { label, series, height = 200, markers = [], legend = series.length > 1, highlight } = props;
  const [box, width] = useWidth<HTMLDivElement>();
  const canvas = useRef<HTMLDivElement>(null);
  const theme = useTheme();
  const [spec, frame] = useMemo(() => {
    const spec = plotSpec(props, width, height);
    return [spec, plotFrame(spec)] as const;
  }, [series, width, height, props.xKind, props.logY, String(props.xRange), String(props.yRange)]);
  const isDrawn = frame.width > 0 && spec.series.length > 0;
  useLayoutEffect(() => {
    const plot = isDrawn && canvas.current ? createPlot(canvas.current, spec, frame) : undefined;
    return () => plot?.destroy();
  }, [spec, theme]);

  const [hovered, setHovered] = useState<string>();
  const highlighted = spec.series.filter((one) => one.label === hovered || (highlight !== undefined && one.group === highlight));
  // A highlight is drawn as a line, which would join separate points.
  const canHighlight = series.length > 1 && series.every(({ shape }) => shape !== "points");
  return (
    <div class="chart">
      <div ref={box} class="chart-plot" style={{ height }}>
        <div ref={canvas} class="chart-canvas" />
        {spec.series.length === 0 && <div class="chart-empty muted">No data</div>}
        {isDrawn && (
          <>
            <svg class="chart-marks" aria-hidden="true" width={frame.width} height={frame.height} style={{ left: frame.left, top: frame.top }}>
              {(highlight !== undefined || highlighted.length > 0) && <rect width="100%" height="100%" />}
              {markers.map((marker, index) => (
                <g key={index} transform={`translate(${xPixel(frame, marker.x)})`}>
                  <line y2={frame.height} />
                  <text x={4} y={10}>{marker.label}</text>
                </g>
              ))}
              {highlighted.map((one, index) => (
                <path key={index} d={svgPath(frame, one)} style={{ stroke: `var(${one.color})`, strokeWidth: one.x.length === 1 ? 8 : 2 }} />
              ))}
            </svg>
            <ChartCursor
              label={label}
              spec={spec}
              frame={frame}
              xLabel={props.xLabel ?? ""}
              formatValue={props.formatY ?? ((value) => formatNumber(value, 5))}
              syncKey={props.syncKey}
              onZoom={props.onZoom}
            />
          </>
        )}
      </div>
      {legend && <Legend items={series} onHover={canHighlight ? setHovered : undefined} />}
    </div>
  );
}
