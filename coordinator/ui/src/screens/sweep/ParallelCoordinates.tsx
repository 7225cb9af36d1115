// Draws each trial as a line through its parameters and its score. Dragging along an axis selects a range.

import { useState } from "preact/hooks";
import type { Trial } from "../../api";
import { Legend } from "../../charts/LineChart";
import { useWidth } from "../../charts/useWidth";
import { isWithinBrushes, type Brushes, type Dimension } from "./dimensions";

const LEGEND = [{ label: "best trial", color: "--series-1" }, { label: "better score", color: "--series-0" }, { label: "worse score", color: "--border-strong" }];
const HEIGHT = 300;
const MARGIN = { top: 42, bottom: 20, left: 90, right: 80 };
const AXIS_HEIGHT = HEIGHT - MARGIN.top - MARGIN.bottom;
const AXIS_GAP_MIN = 110;
/** A brush may pass the ends of its axis by this part, so that it can include the extreme values. */
const OVERSHOOT = 0.03;
const DRAG_MIN = 0.015;

interface ParallelCoordinatesProps {
  dimensions: Dimension[];
  /** Best first. */
  trials: Trial[];
  bestTask: string;
  highlight: string | undefined;
  onHover: (task: string | undefined) => void;
  brushes: Brushes;
  onBrush: (brushes: Brushes) => void;
}

function yOf(position: number): number {
  return MARGIN.top + (1 - position) * AXIS_HEIGHT;
}

function clamp(position: number): number {
  return Math.min(1 + OVERSHOOT, Math.max(-OVERSHOOT, position || 0));
}

function shorten(text: string, length: number): string {
  return text.length > length ? `${text.slice(0, length - 1)}…` : text;
}

export function ParallelCoordinates({ dimensions, trials, bestTask, highlight, onHover, brushes, onBrush }: ParallelCoordinatesProps) {
  const [box, boxWidth] = useWidth<HTMLDivElement>();
  const [drag, setDrag] = useState<{ dimension: string; from: number; to: number }>();
  const gap = Math.max(AXIS_GAP_MIN, (boxWidth - MARGIN.left - MARGIN.right) / Math.max(1, dimensions.length - 1));
  const xOf = (index: number) => MARGIN.left + index * gap;

  const pathOf = (trial: Trial) => {
    let previous: number | undefined;
    return dimensions.map((dimension, index) => {
      const value = dimension.valueOf(trial);
      const [from, y] = [previous, value === undefined ? undefined : yOf(dimension.position(value))];
      previous = y;
      if (y === undefined) return "";
      return from === undefined ? `M${xOf(index)} ${y}` : `C${xOf(index - 0.65)} ${from} ${xOf(index - 0.35)} ${y} ${xOf(index)} ${y}`;
    }).join("");
  };
  const positionAt = (event: PointerEvent) => clamp(1 - (event.clientY - (box.current?.getBoundingClientRect().top ?? 0) - MARGIN.top) / AXIS_HEIGHT);
  const startDrag = (event: PointerEvent, { key }: Dimension) => {
    (event.currentTarget as Element).setPointerCapture(event.pointerId);
    setDrag({ dimension: key, from: positionAt(event), to: positionAt(event) });
  };
  const endDrag = (event: PointerEvent, dimension: Dimension) => {
    if (!drag) return;
    const [low, high] = [Math.min(drag.from, positionAt(event)), Math.max(drag.from, positionAt(event))];
    const next = new Map(brushes);
    if (high - low < DRAG_MIN) next.delete(dimension.key);
    else next.set(dimension.key, [dimension.valueAt(low), dimension.valueAt(high)]);
    setDrag(undefined);
    onBrush(next);
  };

  const scored = trials.filter(({ value }) => value !== undefined).length;
  const highlighted = trials.find(({ task }) => task === highlight);
  const lines = trials.map((trial, rank) => {
    const quality = trial.value === undefined ? 0 : Math.max(0, 1 - rank / scored) ** 1.5;
    const kind = !isWithinBrushes(trial, dimensions, brushes) ? "excluded" : trial.task === bestTask ? "best" : trial.value === undefined ? "unscored" : undefined;
    const stroke = `color-mix(in oklab, var(--series-0) ${Math.round(quality * 100)}%, var(--border-strong))`;
    return (
      <path key={trial.task} class={kind} d={pathOf(trial)} style={kind ? undefined : { stroke }} onMouseEnter={() => onHover(trial.task)} onMouseLeave={() => onHover(undefined)}>
        <title>Trial {trial.number}</title>
      </path>
    );
  });
  return (
    <div ref={box} class="parallel">
      <svg width={xOf(dimensions.length - 1) + MARGIN.right} height={HEIGHT} role="img" aria-label="Parallel coordinates of the trials. The table of trials has the same values.">
        <g class="parallel-lines">
          {lines.reverse()}
          {highlighted && <path class="highlighted" d={pathOf(highlighted)} />}
        </g>
        {dimensions.map((dimension, index) => {
          const side = index === dimensions.length - 1 ? 1 : -1;
          const ends = drag?.dimension === dimension.key ? [drag.from, drag.to] : brushes.get(dimension.key)?.map((end) => clamp(dimension.position(end)));
          return (
            <g key={dimension.key} class="parallel-axis" transform={`translate(${xOf(index)})`}>
              <text class="axis-title" y={24} text-anchor="middle">{shorten(dimension.label, Math.min(22, Math.floor(gap / 7)))}<title>{dimension.label}</title></text>
              <line y1={yOf(0)} y2={yOf(1)} />
              {dimension.ticks.map(({ value, label }) => (
                <g key={value} transform={`translate(0 ${yOf(dimension.position(value))})`}>
                  <line x2={4 * side} />
                  <text x={8 * side} dy="0.35em" text-anchor={side > 0 ? "start" : "end"}>{shorten(label, 13)}<title>{label}</title></text>
                </g>
              ))}
              {ends && <rect class="brush" x={-6} width={12} rx={3} y={yOf(Math.max(...ends))} height={(Math.max(...ends) - Math.min(...ends)) * AXIS_HEIGHT} />}
              <rect
                class="brush-area"
                x={-10}
                width={20}
                y={yOf(1 + OVERSHOOT)}
                height={AXIS_HEIGHT * (1 + 2 * OVERSHOOT)}
                onPointerDown={(event) => startDrag(event, dimension)}
                onPointerMove={(event) => drag && setDrag({ ...drag, to: positionAt(event) })}
                onPointerUp={(event) => endDrag(event, dimension)}
                onPointerCancel={() => setDrag(undefined)}
              />
            </g>
          );
        })}
      </svg>
      <Legend items={LEGEND} />
    </div>
  );
}
