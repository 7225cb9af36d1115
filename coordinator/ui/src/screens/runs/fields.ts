// The fields by which runs are filtered, sorted and shown, such as `params.lr` and `metrics.val/acc`.

import type { ExperimentRun, SearchRunsResponse } from "../../api/types";
import { isResultMetric } from "../../charts/panels";
import { entryOf } from "../../format";

const DEFAULT_PARAMS = 3;
const DEFAULT_METRICS = 3;

/** Quotes a name or a value for a filter if it is not a plain word. */
export function quoteWord(word: string): string {
  if (/^[\w./:@-]+$/.test(word) && word.toLowerCase() !== "and") return word;
  const quote = ['"', "'", "`"].find((mark) => !word.includes(mark)) ?? '"';
  return quote + word + quote;
}

export function fieldName(kind: "params" | "metrics", name: string): string {
  return `${kind}.${quoteWord(name)}`;
}

/** Reverses `fieldName`. */
export function parseField(field: string): { kind: "params" | "metrics"; name: string } | undefined {
  const [, kind, name = ""] = /^(params|metrics)\.(.+)$/s.exec(field) ?? [];
  return kind === "params" || kind === "metrics" ? { kind, name: name.replace(/^(["'`])(.*)\1$/s, "$2") } : undefined;
}

/** Returns the names of the parameters whose values are not the same in all runs. A missing value counts as a value. */
export function differingParams(runs: ExperimentRun[], names: string[]): string[] {
  return names.filter((name) => new Set(runs.map((run) => entryOf(run.params, name))).size > 1);
}

/** Returns whether at least half of the runs have a value, without which a column is not worth its space. */
export function fillsColumn(runs: ExperimentRun[], hasValue: (run: ExperimentRun) => boolean): boolean {
  return runs.filter(hasValue).length * 2 >= runs.length;
}

/** Chooses among the fields that fill a column: the parameters with the most values on the page, and the most frequent metrics, results first. */
export function defaultFields({ items, param_names, metric_names }: SearchRunsResponse): string[] {
  const params = param_names
    .filter((name) => fillsColumn(items, (run) => entryOf(run.params, name) !== undefined))
    .map((name) => ({ name, values: new Set(items.flatMap((run) => entryOf(run.params, name) ?? [])).size }))
    .filter(({ values }) => values > 1)
    .sort((a, b) => b.values - a.values);
  const metrics = metric_names
    .filter((name) => fillsColumn(items, (run) => entryOf(run.metrics, name) !== undefined))
    .sort((a, b) => Number(isResultMetric(b)) - Number(isResultMetric(a)));
  return [
    ...params.slice(0, DEFAULT_PARAMS).map(({ name }) => fieldName("params", name)),
    ...metrics.slice(0, DEFAULT_METRICS).map((name) => fieldName("metrics", name)),
  ];
}

/** Returns `filter` with one more comparison, unless it has it. */
export function withComparison(filter: string, field: string, value: string): string {
  const comparison = `${field} = ${quoteWord(value)}`;
  if (!filter.trim()) return comparison;
  return ` and ${filter} and `.includes(` and ${comparison} and `) ? filter : `${filter} and ${comparison}`;
}

/** Adds the targets of a page to the selection, or removes them if it has them all. The selection on other pages stays. */
export function toggleAll(selected: string[], page: string[]): string[] {
  return page.every((target) => selected.includes(target)) ? selected.filter((target) => !page.includes(target)) : [...new Set([...selected, ...page])];
}
