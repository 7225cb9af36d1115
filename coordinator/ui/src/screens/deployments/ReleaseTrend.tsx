// Charts of a gate's metrics, with one point for each release.

import type { ListReleasesResponse, Query, ReleaseMetric } from "../../api";
import { useWidth } from "../../charts/useWidth";
import { Card, ErrorBox } from "../../components";
import { formatTime } from "../../format";
import { links } from "../../router";
import { formatValue } from "../gate/figures";
import { newestPoints, releaseTrends, type Trend } from "./trend";

/** Rejected releases count too. */
export const RELEASES_LOADED = 100;
const CHARTS_SHOWN = 6;
/** The vertical axis covers at least this share of the values, so that noise looks flat. */
const RELATIVE_SPAN_MIN = 0.04;

/** In pixels. `slot` is the least width of a point, and `top` and `bottom` leave space for its labels. */
const SIZES = {
  full: { height: 170, slot: 64, top: 26, bottom: 50, radius: 4.5 },
  spark: { height: 36, slot: 11, top: 5, bottom: 5, radius: 2.5 },
};

export function ReleaseTrendCard({ releases: { data, error, refresh }, scores }: { releases: Query<ListReleasesResponse>; scores: ReleaseMetric[] }) {
  if (!data) return error ? <ErrorBox error={error} onRetry={refresh} /> : null;
  const trends = releaseTrends(data.items, scores).slice(0, CHARTS_SHOWN);
  if (trends.length === 0) return null;

  return (
    <Card title="Metrics by release" actions={<span class="muted small">From each gate, on the test set of that time</span>} class="release-trend">
      <div class="trend-charts">
        {trends.map((trend) => (
          <figure key={trend.name}>
            <figcaption>
              <span class="muted truncate" title={trend.name}>{trend.name}</span>
              <b class="trend-value">{formatScore(trend)}</b>
            </figcaption>
            {trend.points.length > 1 && <TrendPlot trend={trend} size="full" />}
          </figure>
        ))}
      </div>
    </Card>
  );
}

export function formatScore({ score, isShare }: Trend): string {
  return score === undefined ? "–" : formatValue(score, isShare);
}

/** A solid line joins the releases that stayed, and a dashed one leads to those that were rolled back. */
export function TrendPlot({ trend, size }: { trend: Trend; size: keyof typeof SIZES }) {
  const [box, width] = useWidth<HTMLDivElement>();
  const { height, slot, top, bottom, radius } = SIZES[size];
  const shown = newestPoints(trend, Math.max(2, Math.floor(width / slot)));
  const values = shown.flatMap((it) => it.value ?? []);
  const [least, most] = [Math.min(...values), Math.max(...values)];
  const span = Math.max(most - least, Math.abs(most) * RELATIVE_SPAN_MIN);
  const points = shown.map(({ release, value }, at) => ({
    release,
    text: value === undefined ? "" : formatValue(value, trend.isShare),
    x: size === "spark" ? (at * width) / (shown.length - 1) : ((at + 0.5) * width) / shown.length,
    y: top + (height - top - bottom) * (0.5 + (value !== undefined && span > 0 ? ((most + least) / 2 - value) / span : 0)),
  }));
  const line = (through: typeof points) => through.filter((it) => it.text).map(({ x, y }) => `${x},${y}`).join(" ");
  const day = (ms: number) => new Date(ms).toLocaleDateString(undefined, { month: "short", day: "numeric" });

  return (
    <div ref={box} class="release-plot">
      <svg width="100%" height={height} role="group" aria-label={`${trend.name} by release`}>
        <polyline class="detour" points={line(points)} />
        <polyline points={line(points.filter((it) => it.release.state !== "rolled_back"))} />
        {width > 0 && points.map(({ release: { model, model_version: version, state, created_ms }, text, x, y }, at) => (
          <g key={at} class={`release-point is-${state}`} transform={`translate(${x})`}>
            <title>{`${model}@${version}: ${text || "not measured"}, ${state.replace("_", " ")}, ${formatTime(created_ms)}`}</title>
            {size === "full" && (
              <>
                <line y1={y} y2={height - 36} />
                <text class="point-value" y={y - 11}>{text || "–"}</text>
                <a href={links.model(model, { version })}><text y={height - 20}>@{version}</text></a>
                <text class="point-note" y={height - 4}>{state === "replaced" ? day(created_ms) : state.replace("_", " ")}</text>
              </>
            )}
            {text && <circle cy={y} r={state === "live" ? radius + 1 : radius} />}
          </g>
        ))}
      </svg>
    </div>
  );
}
