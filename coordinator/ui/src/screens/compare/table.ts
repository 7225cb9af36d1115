// The parameters and metrics by which compared runs differ.

import type { ComparedRun, MetricCurve, RunChanges } from "../../api/types";
import { isResultMetric } from "../../charts/panels";
import { sortRows } from "../../components/sorting";
import { plural } from "../../format";

export interface ComparedMetric {
  key: string;
  lowerIsBetter: boolean | undefined;
  /** Each run's value, in the order of the runs. */
  values: (number | undefined)[];
  /** The best of `values`, if the direction is known and they differ. */
  winner: number | undefined;
}

export function paramNames(items: ComparedRun[]): string[] {
  return sortRows([...new Set(items.flatMap(({ summary }) => Object.keys(summary?.params ?? {})))], (name) => name);
}

/** Returns a curve's last value, or its best one if the direction is known. */
function valueOf(curve: MetricCurve, lowerIsBetter: boolean | undefined, statistic: "last" | "best"): number | undefined {
  const best = statistic === "last" || lowerIsBetter === undefined ? undefined : lowerIsBetter ? curve.lowest : curve.highest;
  return (best ?? curve.last)?.value;
}

export function comparedMetrics(items: ComparedRun[], statistic: "last" | "best"): ComparedMetric[] {
  const curvesByKey = items.map(({ curves }) => new Map(curves.map((curve) => [curve.key, curve])));
  const keys = sortRows([...new Set(curvesByKey.flatMap((curves) => [...curves.keys()]))], (key) => `${Number(!isResultMetric(key))} ${key}`);
  return keys.map((key) => {
    const curves = curvesByKey.map((byKey) => byKey.get(key));
    const directions = new Set(curves.flatMap((curve) => curve?.lower_is_better ?? []));
    const [lowerIsBetter] = directions.size === 1 ? directions : [];
    const values = curves.map((curve) => curve && valueOf(curve, lowerIsBetter, statistic));
    const finite = values.filter((value): value is number => Number.isFinite(value));
    const hasWinner = lowerIsBetter !== undefined && new Set(finite).size > 1;
    return { key, lowerIsBetter, values, winner: hasWinner ? (lowerIsBetter ? Math.min : Math.max)(...finite) : undefined };
  });
}

const FILES_SHOWN = 10;

/** Returns a line for the code, and one for each input that differs from that of the first run. */
export function describeChanges({ files, file_count, code_note, inputs, input_count }: RunChanges): string[] {
  const paths = files.slice(0, FILES_SHOWN).map(({ path, change }) => `${path} (${change})`);
  if (file_count > paths.length) paths.push(`and ${plural(file_count - paths.length, "more file")}`);
  const code = code_note ? `The code is not compared: ${code_note}` : file_count > 0 ? `Code: ${paths.join(", ")}` : "The same code";
  const lines = inputs.map(({ stage, name, before, after }) => `Input ${name} of ${stage}: ${before || "–"} → ${after || "–"}`);
  if (input_count > inputs.length) lines.push(`And ${plural(input_count - inputs.length, "more input")}`);
  return [code, ...(input_count > 0 ? lines : ["The same inputs"])];
}
