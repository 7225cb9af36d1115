// The examples and slices in which the candidate differs from a baseline model.

import { entryOf } from "../../format";
import type { ChangeCounts, DecisionRecord, Goal, SliceChange } from "./record";

interface ScoredExample {
  /** Null if the model gave no answer. */
  score: number | null;
  columns: Record<string, string>;
}

export interface ChangedExample {
  id: string;
  change: "worse" | "better";
  baseline: ScoredExample;
  candidate: ScoredExample;
}

/** The JSON of `runyard gate diff`. */
export interface GateDiff {
  check: string;
  metric: string;
  /** The score of one example. It stands in for `metric` if that belongs to the whole set, as F1 does. */
  score: string;
  goal: Goal;
  is_share?: boolean;
  counts: ChangeCounts;
  items: ChangedExample[];
  slices: SliceChange[];
}

/** Returns the few changes against the champion that the record keeps after the results have expired. */
export function recordedDiff(record: DecisionRecord, checkName: string): GateDiff | undefined {
  const changes = record.changes?.scores.find((it) => it.checks.includes(checkName));
  const check = record.checks.find((it) => it.name === checkName);
  if (!changes || !check) return undefined;
  const items = changes.worst.map(({ id, champion, candidate, cells }): ChangedExample => {
    const columns = Object.fromEntries((record.changes?.columns ?? []).map((name, at) => [name, cells[at] ?? ""]));
    return { id, change: "worse", baseline: { score: champion, columns }, candidate: { score: candidate, columns } };
  });
  return { ...changes, check: checkName, metric: check.metric, items };
}

/** Returns the baseline's and the candidate's text in a column. */
export function cellsOf({ baseline, candidate }: ChangedExample, column: string): [string, string] {
  return [entryOf(baseline.columns, column) ?? "", entryOf(candidate.columns, column) ?? ""];
}

/** Lists the examples' columns other than the score. Those in which the models differ come last, beside the scores. */
export function exampleColumns(examples: ChangedExample[], score: string): string[] {
  const names = new Set(examples.flatMap((it) => [...Object.keys(it.baseline.columns), ...Object.keys(it.candidate.columns)]));
  const differs = (name: string) => Number(examples.some((it) => new Set(cellsOf(it, name)).size > 1));
  return [...names].filter((name) => name !== score).sort((a, b) => differs(a) - differs(b));
}
