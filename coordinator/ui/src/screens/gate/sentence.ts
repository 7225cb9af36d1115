// States a gate's verdict in one sentence.

import { assumedGoal, formatBound, formatInterval, formatSize, formatValue, metricName } from "./figures";
import {
  baselineLabel,
  championConcerns,
  type CheckRecord,
  checksByImportance,
  type ConditionRecord,
  conditionsByImportance,
  type DecisionRecord,
  isComparison,
  lowerWins,
  measureName,
  sliceColumn,
  type Verdict,
} from "./record";

const OPENINGS: Record<Verdict, string> = {
  pass: "passes",
  fail: "fails",
  inconclusive: "is inconclusive",
  cannot_test: "could not be tested",
};

/** Returns the verdict, explained by the condition that decided it. A server that ignored its model comes first. */
export function verdictSentence(record: DecisionRecord): string {
  const title = record.unopened_model?.warning.title;
  return (title ? `${title.charAt(0).toUpperCase()}${title.slice(1)}. ` : "") + checksSentence(record);
}

function checksSentence(record: DecisionRecord): string {
  if (record.verdict === "pass" && championConcerns(record).some((it) => !it.candidate_passes)) {
    return `${record.candidate.label} passes only against today's results of ${baselineLabel(record, "margin")}, which scores worse than at its release.`;
  }

  const check = checksByImportance(record).find((it) => it.on_fail === "reject" && it.verdict === record.verdict);
  const condition = check && conditionsByImportance(check)[0];
  const cause = check && condition ? explain(record, check, condition) : firstLine(record.reasons[0] ?? "");
  return `${record.candidate.label} ${OPENINGS[record.verdict]}: ${cause}${/[.?…]$/.test(cause) ? "" : "."}`;
}

function firstLine(text: string): string {
  const [first = "", ...rest] = text.trim().split("\n");
  return rest.length > 0 ? `${first} …` : first;
}

function explain(record: DecisionRecord, check: CheckRecord, condition: ConditionRecord): string {
  const slice = condition.slice === null ? "" : ` for ${sliceColumn(record, check)} = ${condition.slice || "(empty)"}`;
  const { estimate, verdict, kind } = condition;
  if (estimate === null || verdict === "cannot_test") {
    return (slice && `${slice.trim()}, `) + firstLine(condition.reason);
  }
  // `correct` is the usual name of a column of 0 and 1, and is not a noun.
  const measure = metricName(measureName(check), condition.is_share);
  if (condition.checklist) return `${formatInterval(condition)} ${check.name}${slice}${verdict === "pass" ? "" : ", and all must"}`;
  const subject = `its ${measure}${slice}`;
  const isLowerBetter = lowerWins(kind, check.goal);
  const worst = isLowerBetter ? condition.high : condition.low;
  if (verdict === "inconclusive" && worst === null) return `there are too few examples to bound ${subject}`;
  // An inconclusive verdict is explained by the bad end of the interval, since the estimate may look fine.
  const shown = verdict === "inconclusive" ? (worst ?? estimate) : estimate;
  const claim = isComparison(kind)
    ? comparison(condition, shown, baselineLabel(record, kind, check.name), isLowerBetter)
    : absolute(condition, shown);
  const caveat = isComparison(kind) ? assumedGoal(check) : "";
  return `${subject} ${claim}${caveat && `, ${caveat}`}`;
}

function absolute(condition: ConditionRecord, shown: number): string {
  const isMin = condition.kind === "min";
  const value = formatValue(shown, condition.is_share);
  const bound = `the ${isMin ? "minimum" : "maximum"} of ${formatBound(condition)}`;
  if (condition.verdict === "pass") return `is ${value}, which meets ${bound}`;
  const level = condition.verdict === "fail" ? "is" : `may be as ${isMin ? "low" : "high"} as`;
  return `${level} ${value}, ${isMin ? "below" : "above"} ${bound}`;
}

function comparison(condition: ConditionRecord, shown: number, baseline: string, isLowerBetter: boolean): string {
  const size = `${formatSize(shown, condition.is_share)} ${shown > 0 ? "higher" : "lower"} than`;
  const relation = `${shown === 0 ? "the same as" : size} that of ${baseline}`;
  const margin = formatBound(condition);
  if (condition.verdict === "pass") {
    const isWorse = isLowerBetter ? shown > 0 : shown < 0;
    return `is ${relation}${isWorse ? `, within the margin of ${margin}` : ""}`;
  }
  const rule = condition.bound === 0 ? "the gate requires an improvement" : `the margin allows only ${margin}`;
  return `${condition.verdict === "fail" ? "is" : "may be"} ${relation}, and ${rule}`;
}
