// The figures and curves of captured traffic.

import type { CaptureStatus, LiveEstimate, LiveMetric } from "../../api/types";
import type { Range } from "../../charts/axes";
import type { ChartSeries } from "../../charts/geometry";
import { formatCount, plural } from "../../format";
import { formatValue } from "../gate/figures";

/** Returns text such as `1,200 rows, 300 (25%) with a label`. The share is 0% or 100% only if it is exactly that. */
export function describeRows(rows: number, labelled: number): string {
  if (rows === 0) return "no rows";
  const percent = Math.floor((labelled * 100) / rows);
  return `${plural(rows, "row")}, ${formatCount(labelled)} (${percent === 0 && labelled > 0 ? "<1" : percent}%) with a label`;
}

/** With these reasons the row is there, as is normal for a model that takes uploads. */
const UPLOAD_REASONS = ["request_not_json", "request_oversized", "file_not_kept", "file_evicted"];

function describeCounts(counts: [string, number][]): string {
  return counts.filter(([, count]) => count > 0).map(([reason, count]) => `${formatCount(count)} (${reason.replaceAll("_", " ")})`).join(", ");
}

/** Returns text such as `2 (oversized), 1 (spool full)`. Gateways may add reasons. */
export function describeSkips({ skipped }: Pick<CaptureStatus, "skipped">): string {
  return describeCounts(Object.entries(skipped).filter(([reason]) => !UPLOAD_REASONS.includes(reason)));
}

export function describeUnkeptUploads({ skipped }: Pick<CaptureStatus, "skipped">): string {
  return describeCounts(Object.entries(skipped).filter(([reason]) => UPLOAD_REASONS.includes(reason)));
}

export function describeInterval({ low, high }: LiveEstimate, isShare: boolean): string {
  const [from, to] = [low, high].map((end) => (end === undefined ? "" : formatValue(end, isShare)));
  if (from && to) return `${from} to ${to}`;
  return from ? `${from} or more` : to ? `${to} or less` : "no interval";
}

function interval(estimate: LiveEstimate | undefined): Range {
  const [low, high] = [estimate?.low, estimate?.high];
  return low === undefined && high === undefined ? [NaN, NaN] : [low ?? -Infinity, high ?? Infinity];
}

/** Returns a metric's curve with its band, and a line at its value at promotion. Empty until a period has a value. */
export function metricSeries({ series: periods, at_promotion: promoted }: LiveMetric): ChartSeries[] {
  const [first, last] = [periods[0], periods.at(-1)];
  if (!first || !last || !periods.some((it) => it.estimate)) return [];

  const live: ChartSeries = {
    label: "live",
    x: periods.map((it) => it.start_ms),
    y: periods.map((it) => it.estimate?.value ?? NaN),
    band: periods.map((it) => interval(it.estimate)),
    shape: "line-points",
    color: "--series-0",
  };
  if (!promoted) return [live];

  // A point at each period lets the cursor show both values.
  const x = [...live.x, last.end_ms];
  return [live, { label: "at promotion", x, y: x.map(() => promoted.value), dashed: true, color: "--series-9" }];
}
