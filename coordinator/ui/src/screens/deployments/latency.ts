// Reads a revision's latency histogram.

/** The key of the bucket that has no upper bound. */
const UNBOUNDED = 4294967295;

export interface LatencyBucket {
  /** The upper bound of the previous bucket. */
  aboveMs: number;
  /** Infinite for the last bucket. */
  upToMs: number;
  count: number;
}

export function latencyBuckets(histogram: Record<string, number>): LatencyBucket[] {
  const sorted = Object.entries(histogram)
    .map(([bound, count]) => ({ bound: Number(bound), count }))
    .sort((a, b) => a.bound - b.bound);
  return sorted.map(({ bound, count }, at) => ({
    aboveMs: sorted[at - 1]?.bound ?? 0,
    upToMs: bound === UNBOUNDED ? Infinity : bound,
    count,
  }));
}

/** Returns the bucket that holds a percentile, or undefined without responses. */
export function percentileBucket(buckets: LatencyBucket[], percent: number): LatencyBucket | undefined {
  const rank = Math.ceil((buckets.reduce((sum, it) => sum + it.count, 0) * percent) / 100);
  let seen = 0;
  return rank === 0 ? undefined : buckets.find((bucket) => (seen += bucket.count) >= rank);
}

/** Names a bucket by its bound. Only the bucket is known, so a percentile is never interpolated. */
export function bucketLabel({ aboveMs, upToMs }: LatencyBucket): string {
  const time = (ms: number) => (ms < 1000 ? `${ms} ms` : `${ms / 1000} s`);
  return upToMs === Infinity ? `> ${time(aboveMs)}` : `≤ ${time(upToMs)}`;
}
