// Charts of each revision's traffic, errors and latency, from the readings taken while the page is open.

import { useRef } from "preact/hooks";
import type { Deployment } from "../../api";
import { Card, LineChart, type ChartSeries } from "../../components";
import { formatNumber, formatPercent } from "../../format";
import { revisionColor } from "./parts";
import { isReported, trafficRates, type CounterReading, type TrafficRates } from "./traffic";

const READINGS_MAX = 450;
/** Cluster events cause extra polls, which must not yield rates over a few milliseconds. */
const READING_INTERVAL_MIN_MS = 1500;

export function LiveTraffic({ deployment, updatedMs }: { deployment: Deployment; updatedMs: number }) {
  const history = useRef(new Map<number, CounterReading[]>()).current;
  for (const { number, requests, errors, latency_ms } of deployment.revisions.filter(isReported)) {
    const readings = history.get(number) ?? [];
    if (updatedMs - (readings.at(-1)?.atMs ?? 0) < READING_INTERVAL_MIN_MS) continue;
    history.set(number, [...readings.slice(-READINGS_MAX), { atMs: updatedMs, requests, errors, latency_ms }]);
  }
  const rates = [...history].map(([number, readings]) => ({ number, ...trafficRates(readings) }));
  const chart = (title: string, values: (rates: TrafficRates) => number[], formatY: (value: number) => string, top: number, shape?: "steps") => {
    const series = rates.map((it): ChartSeries => ({ label: `revision ${it.number}`, x: it.atMs, y: values(it), color: revisionColor(it.number), shape }));
    const most = Math.max(0, ...series.flatMap((it) => it.y.filter(Number.isFinite)));
    return (
      <figure>
        <figcaption class="muted">{title}</figcaption>
        <LineChart label={title} series={series} xKind="time" formatY={formatY} yRange={[0, most > 0 ? most * 1.2 : top]} height={160} syncKey="traffic" legend={false} />
      </figure>
    );
  };
  const hasTraffic = rates.some((it) => it.requestsPerSecond.some((rate) => rate > 0));
  const legend = rates.map(({ number }) => (
    <span key={number} class="muted small"><span class="swatch" style={{ background: `var(${revisionColor(number)})` }} /> revision {number}</span>
  ));
  return (
    <Card title={<>Live traffic<span class="muted check-measure">since this page was opened</span></>} actions={legend} class="live-traffic">
      {hasTraffic ? (
        <div class="trend-charts">
          {chart("Requests per second", (it) => it.requestsPerSecond, (value) => formatNumber(value, 3), 1)}
          {chart("Errors", (it) => it.errorRatio, (value) => formatPercent(value, 1), 0.01)}
          {chart("p95 time to first byte, by bucket", (it) => it.p95Ms, (value) => `${formatNumber(value)} ms`, 10, "steps")}
        </div>
      ) : (
        <p class="muted">{rates.length > 0 ? "No requests yet. Charts appear as soon as some arrive." : "No gateway reports on this deployment now."}</p>
      )}
    </Card>
  );
}
