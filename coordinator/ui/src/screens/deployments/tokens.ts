// The token counts of a chat's answers.

import type { TokenStats } from "../../api/types";
import { formatCount, plural } from "../../format";

/** Formats one of the sums, which lack the answers that gave no counts. */
export function formatTokens(sum: number, { uncounted_answers }: Pick<TokenStats, "uncounted_answers">): string {
  if (uncounted_answers === 0) return formatCount(sum);
  return sum === 0 ? "unknown" : `over ${formatCount(sum)}`;
}

export function describeTokens(stats: TokenStats): string {
  const sums = `${formatTokens(stats.prompt_tokens, stats)} in prompts, ${formatTokens(stats.completion_tokens, stats)} in ${plural(stats.answers, "answer")}`;
  if (stats.uncounted_answers === 0) return sums;
  return `${sums}. ${plural(stats.uncounted_answers, "answer")} gave no counts: a stream needs stream_options.include_usage, and must be read to its end`;
}
