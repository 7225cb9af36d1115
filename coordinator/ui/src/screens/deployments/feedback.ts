// The difference in feedback between a revision and its predecessor, in words.

import type { FeedbackDifference } from "../../api";
import { formatNumber, formatPercent, plural } from "../../format";

export function feedbackFacts(revision: number, feedback: FeedbackDifference): [string, string][] {
  const { low, high } = feedback;
  const facts: [string, string][] = [
    [`Revision ${revision}`, `mean ${formatNumber(feedback.mean)} in ${plural(feedback.samples, "score")}`],
    [`Revision ${feedback.old_revision}`, `mean ${formatNumber(feedback.old_mean)} in ${plural(feedback.old_samples, "score")}`],
    ["Difference", formatNumber(feedback.difference)],
  ];
  if (low === undefined || high === undefined) return [...facts, ["Interval", "none: the scores are too few, or do not vary"]];

  const standing = low > 0 || high < 0 ? `revision ${revision} is ${low > 0 ? "better" : "worse"}` : "either may be better";
  return [...facts, [`${formatPercent(feedback.level)} interval`, `${formatNumber(low)} to ${formatNumber(high)}: ${standing}`]];
}
