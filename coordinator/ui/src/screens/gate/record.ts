// A gate's decision record, as libs/evaluation/src/gate/record.rs writes it.

/** The newest format whose meaning this page knows. */
const RECORD_FORMAT = 3;

export type Verdict = "pass" | "fail" | "inconclusive" | "cannot_test";
export type Goal = "min" | "max";
export type ConditionKind = "min" | "max" | "margin" | "anchor_margin";

export interface ConditionRecord {
  kind: ConditionKind;
  slice: string | null;
  /** The minimum, the maximum, or the size of the margin. */
  bound: number;
  verdict: Verdict;
  is_share: boolean;
  n: number;
  left_out: number;
  clusters: number | null;
  candidate: number | null;
  /** The value of the champion or the anchor. */
  champion: number | null;
  /** The candidate's value, or for a margin the candidate's minus the baseline's. */
  estimate: number | null;
  /** An end of the interval is null if it is unbounded, or if `method` is null: no interval. */
  low: number | null;
  high: number | null;
  level: number;
  method: string | null;
  discordant: [number, number] | null;
  test: { name: string; p: number } | null;
  detectable: number | null;
  examples_needed: number | null;
  seeds?: { candidate: number[]; baseline: number[]; first: { is_met: boolean; estimate: number } | null };
  /** Whether a margin compares with another stage of the run, and not with a champion. */
  is_against_stage?: boolean;
  /** The margin as a share of the baseline's value. `bound` is then that much of it. */
  relative_margin?: number;
  /** How many examples meet a bound that all must meet, and their total. */
  checklist?: [number, number];
  reason: string;
}

export interface CheckRecord {
  name: string;
  metric: string;
  /** `mean`, a quantile such as `p95`, or `set` for a metric of the whole set. */
  stat: string;
  goal: Goal;
  /** Whether neither the file nor the metric's name gave the goal. */
  is_goal_assumed?: boolean;
  on_fail: "reject" | "warn";
  /** Null if the check was skipped for lack of a champion. */
  verdict: Verdict | null;
  conditions: ConditionRecord[];
}

export interface SideRecord {
  label: string;
  results_digest?: string;
  set_digest: string | null;
  examples: number | null;
  error_rows: number;
}

export interface ChangeCounts {
  worse: number;
  better: number;
  same: number;
  left_out: number;
}

export interface SliceChange {
  column: string;
  value: string;
  examples: number;
  baseline: number;
  candidate: number;
}

export interface ScoreChanges {
  score: string;
  goal: Goal;
  is_share: boolean;
  checks: string[];
  counts: ChangeCounts;
  worst: { id: string; champion: number | null; candidate: number | null; cells: string[] }[];
  slices: SliceChange[];
}

/** Absent if the baseline went through the candidate's evaluation. */
export type BaselineEvaluation = "as_released" | "earlier" | "stage" | undefined;

/** One metric, on the examples that today's test shares with that of the champion's release. */
export interface ChampionMetric {
  check: string;
  is_share: boolean;
  examples: number;
  unanswered: number;
  released: number | null;
  today: number | null;
  candidate: number | null;
  is_worse: boolean;
  /** Whether the candidate passes against the released results; null unless the champion is worse in some metric. */
  candidate_passes: boolean | null;
}

export interface DecisionRecord {
  format: number;
  verdict: Verdict;
  reasons: string[];
  spec: { checks: { name: string; by: string | null }[]; is_holdout?: boolean; champion_evaluation?: BaselineEvaluation; anchor_evaluation?: BaselineEvaluation };
  candidate: SideRecord;
  champion: SideRecord | null;
  champion_broken: string | null;
  anchor: SideRecord | null;
  anchor_broken: string | null;
  /** The anchors that only some checks have. `anchor` serves all other checks. */
  further_anchors?: { checks: string[]; anchor: SideRecord | null; anchor_broken: string | null; evaluation?: BaselineEvaluation }[];
  checks: CheckRecord[];
  champion_check?: { metrics: ChampionMetric[]; unchecked: string | null };
  changes?: { scores: ScoreChanges[]; columns: string[] };
}

/** Returns undefined for a missing or damaged record, and for that of a newer release. */
export function parseRecord(json: string): DecisionRecord | undefined {
  try {
    const record = JSON.parse(json) as DecisionRecord;
    return record.format <= RECORD_FORMAT && Array.isArray(record.checks) ? withoutRepeatedConditions(record) : undefined;
  } catch {
    return undefined;
  }
}

/** Returns the record with the anchor of the check `name` in the place of its first anchor. */
export function withAnchorOf(record: DecisionRecord, name: string | undefined): DecisionRecord {
  const own = record.further_anchors?.find((it) => it.checks.some((check) => check === name));
  return own ? { ...record, anchor: own.anchor, anchor_broken: own.anchor_broken, spec: { ...record.spec, anchor_evaluation: own.evaluation } } : record;
}

/** Returns the record once for each anchor, with that one in the first place. */
export function byAnchor(record: DecisionRecord): DecisionRecord[] {
  return [record, ...(record.further_anchors ?? []).map((it) => withAnchorOf(record, it.checks[0]))];
}

export function isAnchorTheChampion({ anchor, champion }: DecisionRecord): boolean {
  return Boolean(anchor && champion && anchor.label === champion.label && anchor.results_digest === champion.results_digest);
}

/** If a check's anchor is the champion, leaves out its conditions that only repeat a comparison with a margin that is no tighter. */
function withoutRepeatedConditions(record: DecisionRecord): DecisionRecord {
  const repeats = (anchor: ConditionRecord, it: ConditionRecord) =>
    it.kind === "margin" && it.slice === anchor.slice && it.bound <= anchor.bound && SEVERITY.indexOf(it.verdict) <= SEVERITY.indexOf(anchor.verdict);
  const shown = (all: ConditionRecord[]) => all.filter((own) => own.kind !== "anchor_margin" || !all.some((it) => repeats(own, it)));
  const shownCheck = (check: CheckRecord) => (isAnchorTheChampion(withAnchorOf(record, check.name)) ? { ...check, conditions: shown(check.conditions) } : check);
  return { ...record, checks: record.checks.map(shownCheck) };
}

export function isComparison(kind: ConditionKind): boolean {
  return kind === "margin" || kind === "anchor_margin";
}

/** Returns whether lower values help the candidate. A bound decides this, whatever the goal is. */
export function lowerWins(kind: ConditionKind, goal: Goal): boolean {
  return isComparison(kind) ? goal === "min" : kind === "max";
}

/** Returns the value of the estimate at which the verdict changes. */
export function threshold({ kind, bound }: ConditionRecord, goal: Goal): number {
  return isComparison(kind) && goal === "max" ? -bound : bound;
}

const SEVERITY: (Verdict | null)[] = ["fail", "cannot_test", "inconclusive", "pass", null];
const KINDS: ConditionKind[] = ["margin", "anchor_margin", "min", "max"];

/** Sorts the checks that decide first, then by severity, then those that compare models. */
export function checksByImportance(record: DecisionRecord): CheckRecord[] {
  const warns = (check: CheckRecord) => Number(check.on_fail === "warn");
  const compares = (check: CheckRecord) => Number(check.conditions.some((it) => it.kind === "margin"));
  return [...record.checks].sort(
    (a, b) =>
      warns(a) - warns(b) || SEVERITY.indexOf(a.verdict) - SEVERITY.indexOf(b.verdict) || compares(b) - compares(a),
  );
}

/** Sorts by severity, then comparisons before bounds, then the worst slice first. */
export function conditionsByImportance({ conditions, goal }: CheckRecord): ConditionRecord[] {
  const slack = (it: ConditionRecord) =>
    it.estimate === null ? Number.MAX_VALUE : (it.estimate - threshold(it, goal)) * (lowerWins(it.kind, goal) ? -1 : 1);
  return [...conditions].sort(
    (a, b) =>
      SEVERITY.indexOf(a.verdict) - SEVERITY.indexOf(b.verdict) ||
      KINDS.indexOf(a.kind) - KINDS.indexOf(b.kind) ||
      slack(a) - slack(b),
  );
}

/** The conditions of one bound: one for each slice, or else a single one. */
export type ConditionGroup = [ConditionRecord, ...ConditionRecord[]];

export function conditionGroups(check: CheckRecord): ConditionGroup[] {
  const groups = new Map<ConditionKind, ConditionGroup>();
  for (const condition of conditionsByImportance(check)) {
    const group = groups.get(condition.kind);
    if (group) group.push(condition);
    else groups.set(condition.kind, [condition]);
  }
  return [...groups.values()];
}

/** Returns the column by which a check is sliced. */
export function sliceColumn(record: DecisionRecord, check: CheckRecord): string {
  return record.spec.checks.find((it) => it.name === check.name)?.by ?? "slice";
}

/** Names what a check measures, such as `accuracy` or `p95 latency_ms`. */
export function measureName({ stat, metric }: CheckRecord): string {
  return stat === "mean" || stat === "set" ? metric : `${stat} ${metric}`;
}

/** Names the model that a comparison is against. */
export function baselineLabel(record: DecisionRecord, kind: ConditionKind, check?: string): string {
  return kind === "anchor_margin" ? (withAnchorOf(record, check).anchor?.label ?? "the anchor") : (record.champion?.label ?? `the ${championRole(record)}`);
}

export function championRole({ spec }: DecisionRecord): "champion" | "baseline" {
  return spec.champion_evaluation === "stage" ? "baseline" : "champion";
}

/** Returns what a comparison calls the other side. */
export function baselineRole({ kind, is_against_stage }: ConditionRecord): string {
  return kind === "anchor_margin" ? "anchor" : is_against_stage ? "baseline" : "champion";
}

/** Returns the metrics in which the champion has fallen since its release, or the candidate misses that release. */
export function championConcerns(record: DecisionRecord): ChampionMetric[] {
  return record.champion_check?.metrics.filter((it) => it.is_worse || it.candidate_passes === false) ?? [];
}
