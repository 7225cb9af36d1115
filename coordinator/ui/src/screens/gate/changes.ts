// The examples and slices in which the candidate differs from a baseline model.

import { entryOf } from "../../format";
import type { ChangeCounts, DecisionRecord, Goal, SliceChange } from "./record";

/** An image or audio file that a cell names. Files with the same content have the same `source`. */
export interface ExampleFile {
  path: string;
  source?: string;
  bytes?: number;
  /** Why there is no `source`. */
  missing?: string;
}

interface ScoredExample {
  /** Null if the model gave no answer. */
  score: number | null;
  columns: Record<string, string>;
  /** By column, which may be that of the ID. */
  files?: Record<string, ExampleFile>;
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
  is_goal_assumed?: boolean;
  is_share?: boolean;
  /** The scores in which the models differ. */
  scores?: string[];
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

/** Returns whether a column repeats the test data. Released results lack the columns that it has gained since. */
function isExampleData(column: string): boolean {
  return column.startsWith("example.");
}

/** Returns the baseline's and the candidate's text in a column. */
export function cellsOf({ baseline, candidate }: ChangedExample, column: string): [string, string] {
  const after = entryOf(candidate.columns, column) ?? "";
  return [entryOf(baseline.columns, column) ?? (isExampleData(column) ? after : ""), after];
}

/** Returns whether the models differ in a column, as they do in the prediction. */
export function differsIn(examples: ChangedExample[], column: string): boolean {
  return examples.some((it) => new Set(cellsOf(it, column)).size > 1);
}

/** Returns whether a cell only names the file that the example's ID names. */
function repeatsId(example: ChangedExample, column: string): boolean {
  const fileName = (path: string) => path.slice(path.lastIndexOf("/") + 1);
  const stem = (path: string) => fileName(path).replace(/\.[a-z]\w*$/i, "");
  return cellsOf(example, column).every((text) => stem(text) !== fileName(text) && stem(text) === stem(example.id));
}

/** Lists the examples' columns other than the score, the group, the hash and the ID. The example's own data comes first, and what differs last. */
export function exampleColumns(examples: ChangedExample[], score: string): string[] {
  const names = new Set(examples.flatMap((it) => [...Object.keys(it.baseline.columns), ...Object.keys(it.candidate.columns)]));
  const isData = (name: string) => Number(isExampleData(name));
  const differs = (name: string) => Number(differsIn(examples, name));
  const isShown = (name: string) => ![score, "jackknife_group", "target_hash"].includes(name) && (differs(name) > 0 || !examples.every((it) => repeatsId(it, name)));
  return [...names].filter(isShown).sort((a, b) => differs(a) - differs(b) || isData(b) - isData(a));
}

/** Returns the baseline's and the candidate's file in a column. */
export function filesOf({ baseline, candidate }: ChangedExample, column: string): [ExampleFile | undefined, ExampleFile | undefined] {
  const [before, after] = [baseline, candidate].map((it) => entryOf(it.files ?? {}, column));
  return [isExampleData(column) && !before?.source ? after : before, after];
}

export interface FileColumn {
  name: string;
  /** Whether both models have the same files, such as the inputs. */
  isShared: boolean;
  /** Why none of its files can be shown. */
  missing: string | undefined;
}

/** Leaves out the columns that name the same files as an earlier one. */
export function distinctFileColumns(examples: ChangedExample[], columns: FileColumn[]): FileColumn[] {
  const keys = columns.map(({ name }) => JSON.stringify(examples.map((it) => filesOf(it, name).map((file) => [file?.source, file?.path]))));
  return columns.filter((_, at) => keys.indexOf(keys[at] ?? "") === at);
}

/** Lists the columns that name files, the shared ones first. */
export function fileColumns(examples: ChangedExample[]): FileColumn[] {
  const names = new Set(examples.flatMap((it) => Object.keys({ ...it.baseline.files, ...it.candidate.files })));
  const columns = [...names].map((name) => {
    const pairs = examples.map((it) => filesOf(it, name));
    const files = pairs.flat().filter((file) => file !== undefined);
    const isShared = pairs.every(([before, after]) => before?.source === after?.source);
    return { name, isShared, missing: files.some((file) => file.source) ? undefined : files.at(-1)?.missing };
  });
  return columns.sort((a, b) => Number(b.isShared) - Number(a.isShared));
}
