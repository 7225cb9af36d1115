// The layer above a plot that follows the pointer or the arrow keys: a cursor, a tooltip, and a range to zoom into.

import { useEffect, useMemo, useState } from "preact/hooks";
import { formatCount, formatDuration, formatTime } from "../format";
import { createStore, useStore, type Store } from "../store";
import { nearestIndex, type AxisKind, type Range } from "./axes";
import { xPixel, xValue, yPixel, type PlotFrame } from "./geometry";
import type { PlotSpec } from "./plot";

const TOOLTIP_ROWS_MAX = 8;
const ZOOM_PIXELS_MIN = 8;
const KEY_STEPS = 50;

/** The cursor's x value, by the key of the charts that share it. */
const sharedCursors = new Map<string, Store<number | undefined>>();

function cursorStore(syncKey: string | undefined): Store<number | undefined> {
  const store = (syncKey && sharedCursors.get(syncKey)) || createStore<number | undefined>(undefined);
  if (syncKey) sharedCursors.set(syncKey, store);
  return store;
}

function formatX(kind: AxisKind, label: string, x: number): string {
  if (kind === "time") return formatTime(x);
  return kind === "duration" ? formatDuration(x) || "0 s" : `${label} ${formatCount(x)}`;
}

/** Returns each series' point that is nearest to `cursorX`, unless the series ends well before or starts well after it. */
function pointsAt(frame: PlotFrame, all: PlotSpec["series"], cursorX: number) {
  const margin = (frame.xRange[1] - frame.xRange[0]) / 25;
  return all.flatMap((series) => {
    if (!(cursorX >= (series.x[0] ?? NaN) - margin && cursorX <= (series.x.at(-1) ?? NaN) + margin)) return [];
    const index = nearestIndex(series.x, cursorX);
    const [x = NaN, y = NaN] = [series.x[index], series.y[index]];
    const left = xPixel(frame, x);
    return left < -1 || left > frame.width + 1 ? [] : [{ series, x, y, rawY: series.rawY?.[index], band: series.band?.[index], left, top: yPixel(frame, y) }];
  });
}

interface ChartCursorProps {
  label: string;
  spec: PlotSpec;
  frame: PlotFrame;
  xLabel: string;
  formatValue: (value: number) => string;
  syncKey?: string;
  onZoom?: (range: Range | undefined) => void;
}

export function ChartCursor({ label, spec, frame, xLabel, formatValue, syncKey, onZoom }: ChartCursorProps) {
  const store = useMemo(() => cursorStore(syncKey), [syncKey]);
  const cursorX = useStore(store);
  /** The pointer's height, if it is over this chart and not over one that shares the cursor. */
  const [pointerTop, setPointerTop] = useState<number>();
  const [dragStart, setDragStart] = useState<number>();
  useEffect(() => () => store.set(undefined), [store]);

  const move = (event: PointerEvent) => {
    store.set(xValue(frame, event.offsetX));
    setPointerTop(event.offsetY);
  };
  const leave = () => {
    store.set(undefined);
    setPointerTop(undefined);
    setDragStart(undefined);
  };
  const startDrag = (event: PointerEvent) => {
    if (!onZoom || event.button !== 0) return;
    (event.currentTarget as Element).setPointerCapture(event.pointerId);
    setDragStart(event.offsetX);
  };
  const endDrag = (event: PointerEvent) => {
    setDragStart(undefined);
    if (dragStart === undefined || Math.abs(event.offsetX - dragStart) < ZOOM_PIXELS_MIN) return;
    onZoom?.([Math.floor(xValue(frame, Math.min(dragStart, event.offsetX))), Math.ceil(xValue(frame, Math.max(dragStart, event.offsetX)))]);
  };
  const step = (event: KeyboardEvent) => {
    const direction = Number(event.key === "ArrowRight") - Number(event.key === "ArrowLeft");
    if (direction === 0 || event.altKey) return;
    event.preventDefault();
    store.set(cursorX === undefined ? frame.xRange[direction > 0 ? 0 : 1] : xValue(frame, xPixel(frame, cursorX) + (direction * frame.width) / KEY_STEPS));
    setPointerTop(0);
  };

  const cursorLeft = cursorX === undefined ? NaN : xPixel(frame, cursorX);
  const isInside = cursorLeft >= 0 && cursorLeft <= frame.width;
  const points = isInside && cursorX !== undefined ? pointsAt(frame, spec.series, cursorX) : [];
  const distance = ({ top }: { top: number }) => Math.abs(top - (pointerTop ?? 0)) || 0;
  const nearest = points.toSorted((a, b) => distance(a) - distance(b)).slice(0, TOOLTIP_ROWS_MAX);
  const [closest] = nearest;
  return (
    <div
      class="chart-cursor"
      style={{ left: frame.left, top: frame.top, width: frame.width, height: frame.height }}
      role="group"
      aria-label={`${label}; the arrow keys move the cursor`}
      tabIndex={0}
      onPointerMove={move}
      onPointerLeave={leave}
      onPointerDown={startDrag}
      onPointerUp={endDrag}
      onDblClick={() => onZoom?.(undefined)}
      onKeyDown={step}
      onBlur={() => dragStart === undefined && leave()}
    >
      {isInside && <div class="chart-rule" style={{ left: cursorLeft }} />}
      {isInside && dragStart !== undefined && <div class="chart-selection" style={{ left: Math.min(dragStart, cursorLeft), width: Math.abs(cursorLeft - dragStart) }} />}
      {nearest.filter(({ top }) => Number.isFinite(top)).map(({ series, left, top }, index) => (
        <div key={index} class="chart-dot" style={{ left, top, background: `var(${series.color})` }} />
      ))}
      {pointerTop !== undefined && closest && (
        <div class="chart-tooltip" role="status" style={cursorLeft < frame.width / 2 ? { left: cursorLeft + 12 } : { right: frame.width - cursorLeft + 12 }}>
          <div class="muted">{formatX(spec.xKind, xLabel, closest.x)}</div>
          {nearest.toSorted((a, b) => b.y - a.y).map((point, index) => (
            <div key={index} class={point === closest ? "chart-tooltip-row closest" : "chart-tooltip-row"}>
              <span class="swatch" style={{ background: `var(${point.series.color})` }} />
              <span class="truncate grow">{point.series.label}</span>
              {point.x !== closest.x && spec.xKind === "integer" && <span class="muted">at {formatCount(point.x)}</span>}
              <span class="number">{formatValue(point.y)}</span>
              {point.rawY !== undefined && <span class="number muted">({formatValue(point.rawY)})</span>}
              {point.band?.every(Number.isFinite) && <span class="number muted">({point.band.map((end) => formatValue(end)).join(" to ")})</span>}
            </div>
          ))}
          {points.length > nearest.length && <div class="muted">and {points.length - nearest.length} more</div>}
        </div>
      )}
    </div>
  );
}
