// A gate's metrics over the releases that went out.

import type { Release, ReleaseMetric } from "../../api/types";

export interface TrendPoint {
  release: Release;
  /** Undefined if the release's gate did not measure it. */
  value: number | undefined;
}

export interface Trend {
  check: string;
  /** The check with its metric. */
  name: string;
  isShare: boolean;
  /** The score that counts, if there is one. */
  score: number | undefined;
  /** Oldest first. */
  points: TrendPoint[];
}

/** Returns a trend for each of the coordinator's `scores`, or else for the newest release's checks. `releases` are newest first. */
export function releaseTrends(releases: Release[], scores: ReleaseMetric[]): Trend[] {
  const released = releases.filter(({ state }) => ["live", "replaced", "rolled_back"].includes(state));
  const checks = scores.length > 0 ? scores : (released.find((it) => it.metrics.length > 0)?.metrics ?? []);

  // Checks come in the order of their names. A proportion, such as an accuracy, is a better headline than a latency or a size.
  const trends = checks.toSorted((a, b) => Number(b.is_share) - Number(a.is_share)).map(({ check, metric, value, is_share }) => {
    const valueOf = ({ metrics }: Release) => metrics.find((it) => it.check === check && it.metric === metric)?.value;
    const points = released.toReversed().map((release) => ({ release, value: valueOf(release) }));
    return { check, metric, name: check.includes(metric) ? check : `${check} (${metric})`, isShare: is_share, score: scores.length > 0 ? value : undefined, points };
  });

  // A check by slice reports the same overall values as a plain check of its metric.
  const keys = trends.map(({ metric, score, points }) => JSON.stringify([metric, score, points.map((it) => it.value)]));
  return trends.filter((_, at) => keys.indexOf(keys[at] ?? "") === at);
}

/** Returns the newest `count` points. An older live one takes the place of the first. */
export function newestPoints({ points }: Trend, count: number): TrendPoint[] {
  const newest = points.slice(-count);
  const live = points.findLast((it) => it.release.state === "live");
  return live && !newest.includes(live) ? [live, ...newest.slice(1)] : newest;
}
