// Builds responses of `CompareRuns` for tests.

import type { ComparedRun, MetricCurve } from "../api/types";

export function testCurve(name: string, values: number[], fields: Partial<MetricCurve> = {}): MetricCurve {
  const point = (value = NaN) => ({ step: 0, at_ms: 0, value });
  return {
    name,
    key: name,
    task: "run-1/train",
    label: "",
    source: "",
    steps: values.map((_, index) => index),
    times_ms: values.map((_, index) => 5000 + 1000 * index),
    values,
    count: values.length,
    last: point(values.at(-1)),
    lowest: point(Math.min(...values)),
    highest: point(Math.max(...values)),
    resumed_at: [],
    ...fields,
  };
}

export function testRun(target: string, curves: MetricCurve[], gpu_curves: MetricCurve[] = []): ComparedRun {
  const summary = { target, label: "", title: "", state: "succeeded", created_ms: 0, ended_ms: 0, params: {}, metrics: {}, columns: {} };
  return { summary, curves, gpu_curves, notes: [], mlflow_runs: [] };
}
