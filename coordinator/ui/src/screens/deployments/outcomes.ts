// Reads the counts of how requests ended.

export function total(counts: Record<string, number>): number {
  return Object.values(counts).reduce((sum, count) => sum + count, 0);
}

/** Returns the share of requests with any outcome but success, or NaN if none is known. */
export function failedRatio(outcomes: Record<string, number>): number {
  return (total(outcomes) - (outcomes.success ?? 0)) / total(outcomes);
}

/** Returns the share of requests that ended well. It rounds down, so that 100% means that none has failed. */
export function successLabel(outcomes: Record<string, number>): string {
  return `${Math.floor(((outcomes.success ?? 0) * 1000) / total(outcomes)) / 10}%`;
}
