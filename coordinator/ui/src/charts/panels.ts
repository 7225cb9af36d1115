// Turns the curves of compared runs into one panel per metric.

import type { ComparedRun, MetricCurve } from "../api/types";
import { entryOf } from "../format";
import type { Range } from "./axes";
import type { ChartSeries } from "./geometry";

/** A curve with fewer points gets less smoothing. */
const DENSE_CURVE_POINTS = 400;

export type XAxis = "step" | "elapsed" | "time";

/** A curve and where it comes from. */
export interface PanelCurve {
  curve: MetricCurve;
  label: string;
  /** The target that it belongs to. */
  target: string;
  /** The position in the palette: its target's among several targets, and otherwise that of its task and source. */
  colorIndex: number;
  /** The time of its task's first point. */
  originMs: number;
  /** The last value that its task has reported. While the task runs, it is ahead of the curve. */
  latest?: number;
}

export interface Panel {
  name: string;
  curves: PanelCurve[];
  /** Whether no curve has more than one point. */
  isScalar: boolean;
}

/** Returns how to name a target: a run by its name and title, and an MLflow run by its label. */
export function targetLabel({ summary }: ComparedRun): string {
  return (summary?.mlflow ? summary.label : "") || [summary?.shard_target ?? summary?.target, summary?.title].filter(Boolean).join(" ");
}

/** Returns a curve's name in a legend. Beneath `val/loss`, a bare `train` would read as a data split. */
export function legendLabel({ curve, label }: PanelCurve): string {
  return curve.task.endsWith(`/${label}`) ? `stage ${label}` : label;
}

function taskLabel(curve: MetricCurve): string {
  const task = curve.task.split("/").slice(1).join("/");
  // A shard's position differs between runs, so its name stands in for it, as in the curve's key.
  const shard = task.replace(/\[\d+\]$/, () => `[shard=${curve.label}]`);
  return [...(curve.key.startsWith(`${shard}:`) && curve.label ? [shard] : [task, curve.label]), curve.source].filter(Boolean).join(" ");
}

function labelledCurves(items: ComparedRun[], kind: "curves" | "gpu_curves"): PanelCurve[] {
  return items.flatMap((item, itemIndex) => {
    const all = [...item.curves, ...item.gpu_curves];
    const origins = new Map<string, number>();
    for (const { task, times_ms } of all) origins.set(task, times_ms.reduce((a, b) => Math.min(a, b), origins.get(task) ?? Infinity));
    const colorKey = ({ task, source }: MetricCurve) => `${task} ${source}`;
    const colorKeys = [...new Set(all.map(colorKey))];
    const nameCounts = new Map<string, number>();
    for (const { name } of item[kind]) nameCounts.set(name, (nameCounts.get(name) ?? 0) + 1);
    return item[kind].map((curve) => {
      const detail = items.length === 1 || nameCounts.get(curve.name) !== 1 ? taskLabel(curve) : "";
      return {
        curve,
        label: items.length === 1 ? detail || targetLabel(item) : `${targetLabel(item)} ${detail}`.trim(),
        target: item.summary?.target ?? "",
        colorIndex: items.length === 1 ? colorKeys.indexOf(colorKey(curve)) : itemIndex,
        originMs: origins.get(curve.task) ?? 0,
        latest: entryOf(item.summary?.metrics ?? {}, curve.key) ?? curve.last?.value,
      };
    });
  });
}

function groupByName(curves: PanelCurve[], nameOf: (curve: MetricCurve) => string): Panel[] {
  const panels = new Map<string, Panel>();
  for (const one of curves) {
    const name = nameOf(one.curve);
    const panel = panels.get(name) ?? { name, curves: [], isScalar: true };
    panel.curves.push(one);
    panel.isScalar &&= one.curve.count <= 1;
    panels.set(name, panel);
  }
  return [...panels.values()];
}

/** Returns whether a metric's name suggests a result, unlike a learning rate or a gradient norm. */
export function isResultMetric(name: string): boolean {
  return /loss|acc|score|error|reward|perplexity|auc|f1|(^|[^a-z])(val|valid|validation|eval|test)[^a-z]/i.test(name);
}

/** Returns the metrics' panels: losses, other results, the remaining curves and then single values, each by name. */
export function metricPanels(items: ComparedRun[]): Panel[] {
  const rank = ({ name, isScalar }: Panel) => (isScalar ? 3 : /loss/i.test(name) ? 0 : isResultMetric(name) ? 1 : 2);
  return groupByName(labelledCurves(items, "curves"), (curve) => curve.name)
    .sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name, "en", { numeric: true }));
}

/** Returns one panel per quantity, such as `utilization`, with a curve for each device. */
export function gpuPanels(items: ComparedRun[]): Panel[] {
  const quantity = (curve: MetricCurve) => curve.name.slice(curve.name.lastIndexOf("/") + 1);
  const panels = groupByName(labelledCurves(items, "gpu_curves"), quantity);
  for (const { curves } of panels) {
    const hasDevices = new Set(curves.map(({ curve }) => curve.name)).size > 1;
    curves.forEach((one, index) => {
      if (!hasDevices) return;
      one.label += ` ${one.curve.name.slice(0, one.curve.name.lastIndexOf("/"))}`;
      if (items.length === 1) one.colorIndex = index;
    });
  }
  return panels;
}

/** Returns an exponential moving average without a bias towards 0 at the start. Values that are not finite stay. */
export function smooth(values: number[], weight: number): number[] {
  let [sum, total] = [0, 0];
  return values.map((value) => {
    if (!Number.isFinite(value)) return value;
    sum = sum * weight + value;
    total = total * weight + 1;
    return sum / total;
  });
}

/** Returns a curve's points along an axis, smoothed with a weight from 0 (not at all) to below 1. */
export function curvePoints({ curve, originMs }: PanelCurve, axis: XAxis, smoothing: number): Pick<ChartSeries, "x" | "y" | "rawY"> {
  let [x, y] = [curve.steps, curve.values];
  if (axis !== "step") {
    const order = curve.times_ms.map((ms, index) => ({ ms, value: curve.values[index] ?? NaN })).sort((a, b) => a.ms - b.ms);
    x = order.map(({ ms }) => (axis === "elapsed" ? ms - originMs : ms));
    y = order.map(({ value }) => value);
  }
  // With the same weight per point, a sparse curve would lag far behind its values.
  const weight = smoothing ** Math.max(1, DENSE_CURVE_POINTS / y.length);
  return smoothing > 0 ? { x, y: smooth(y, weight), rawY: y } : { x, y };
}

/** Parses `FROM..TO`, two ascending integers. */
export function parseRange(text: string): Range | undefined {
  const [, from, to] = /^(-?\d{1,15})\.\.(-?\d{1,15})$/.exec(text) ?? [];
  return Number(from) < Number(to) ? [Number(from), Number(to)] : undefined;
}
