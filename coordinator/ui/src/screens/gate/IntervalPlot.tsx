// Draws a confidence interval against its bound. Horizontal positions are percentages, so a plot has any width.

import type { IntervalAxis } from "./axis";
import { formatBound, formatEstimate, formatExact, formatInterval } from "./figures";
import { isComparison, type ConditionRecord } from "./record";

/** Where an unbounded interval ends in an arrow, as a distance from the plot's edge. */
const ARROW_INSET = 1.5;

const percent = (position: number) => `${position.toFixed(2)}%`;

/** Names a condition's bound, such as `margin 2 pt`. */
export function boundName(condition: ConditionRecord): string {
  return `${isComparison(condition.kind) ? "margin" : condition.kind} ${formatBound(condition)}`;
}

export function IntervalPlot({ axis, condition }: { axis: IntervalAxis; condition: ConditionRecord }) {
  const { position, failing } = axis;
  const { estimate, kind } = condition;
  const rule = (value: number, name: string) => (
    <line class={name} x1={percent(position(value))} x2={percent(position(value))} y1="0" y2="100%" />
  );
  const figures = estimate === null ? "no estimate" : `${formatEstimate(estimate, condition)} (${formatInterval(condition)})`;
  return (
    <svg class="interval-plot" role="img" aria-label={`${figures}, ${boundName(condition)}`}>
      <rect class="interval-failing" x={percent(failing[0])} width={percent(failing[1] - failing[0])} height="100%" />
      {axis.ticks.map((tick) => rule(tick, "interval-grid"))}
      {isComparison(kind) && rule(0, "interval-zero")}
      {rule(axis.threshold, "interval-bound")}
      {estimate !== null && condition.method !== null && <Whiskers axis={axis} condition={condition} />}
      {estimate !== null && <circle class="interval-estimate" cx={percent(position(estimate))} cy="50%" r="5" />}
    </svg>
  );
}

function Whiskers({ axis, condition: { low, high } }: { axis: IntervalAxis; condition: ConditionRecord }) {
  const from = percent(low === null ? ARROW_INSET : axis.position(low));
  const to = percent(high === null ? 100 - ARROW_INSET : axis.position(high));
  return (
    <g class="interval-range">
      <line x1={from} x2={to} y1="50%" y2="50%" />
      <svg x={from} y="50%"><path d={low === null ? "M6 -5L0 0l6 5" : "M0 -5v10"} /></svg>
      <svg x={to} y="50%"><path d={high === null ? "M-6 -5L0 0l-6 5" : "M0 -5v10"} /></svg>
    </g>
  );
}

/** Labels the bound and, for a comparison, zero. Each label grows away from the other. */
export function PlotHeading({ axis, condition }: { axis: IntervalAxis; condition: ConditionRecord }) {
  const label = (value: number, isLeftward: boolean, name: string, text: string) => (
    <text class={name} x={percent(axis.position(value))} y="13" dx={isLeftward ? -3 : 3} text-anchor={isLeftward ? "end" : "start"}>{text}</text>
  );
  return (
    <svg class="interval-labels" aria-hidden="true">
      {label(axis.threshold, !axis.isLowerBetter, "interval-bound-label", condition.relative_margin === undefined ? boundName(condition) : formatBound(condition))}
      {isComparison(condition.kind) && label(0, axis.isLowerBetter, "", "no change")}
    </svg>
  );
}

export function PlotTicks({ axis, isShare, isDifference }: { axis: IntervalAxis; isShare: boolean; isDifference: boolean }) {
  return (
    <svg class="interval-labels" aria-hidden="true">
      {axis.ticks.map((tick) => (
        <text key={tick} x={percent(axis.position(tick))} y="13" text-anchor="middle">
          {(isDifference && tick > 0 ? "+" : "") + formatExact(tick, isShare, isDifference)}
        </text>
      ))}
    </svg>
  );
}

export function PlotLegend() {
  return (
    <div class="chart-legend plot-legend">
      <span><span class="swatch" data-shape="points" />estimate</span>
      <span><span class="swatch" />confidence interval</span>
      <span><span class="swatch failing" />a passing interval avoids this side</span>
    </div>
  );
}
