// Charts of each revision's requests, failures and latency: over the last day, or live while the page is open.

import { useRef } from "preact/hooks";
import { useRpc, type Deployment } from "../../api";
import { Legend } from "../../charts/LineChart";
import { Card, LineChart, Loaded, Segmented, type ChartSeries } from "../../components";
import { formatDuration, formatNumber, formatPercent } from "../../format";
import { useParam } from "../../router";
import { lastDayCurves } from "./lastDay";
import { revisionColor } from "./parts";
import { isReported, trafficRates, type CounterReading, type TrafficCurves } from "./traffic";

const READINGS_MAX = 450;
/** Cluster events cause extra polls, which must not yield rates over a few milliseconds. */
const READING_INTERVAL_MIN_MS = 1500;
const LAST_DAY_INTERVAL_MS = 15_000;
const LONE_SAMPLE_MARGIN_MS = 600_000;

export function TrafficCharts({ deployment, updatedMs }: { deployment: Deployment; updatedMs: number }) {
  const [span, setSpan] = useParam("traffic");
  const isLive = span === "live";
  const live = useLiveCurves(deployment, updatedMs);
  const lastDay = useRpc("Models/GetDeploymentTraffic", isLive ? null : { name: deployment.name }, { intervalMs: LAST_DAY_INTERVAL_MS });

  const choice = <Segmented label="Time span" options={[["", "Last day"], ["live", "Live"]]} value={isLive ? "live" : ""} onChange={setSpan} />;
  const noLiveTraffic = live.size > 0 ? "No requests since this page was opened." : "No gateway reports on this deployment now.";
  return (
    <Card title="Traffic" actions={choice} class="live-traffic">
      {isLive ? (
        <Charts curves={live} requestsTitle="Requests per second" empty={noLiveTraffic} />
      ) : (
        <Loaded query={lastDay}>
          {(traffic) => <Charts curves={lastDayCurves(traffic, lastDay.updatedMs)} requestsTitle={`Requests per ${formatDuration(traffic.period_ms)}`} empty="No requests in the last day." hasDots />}
        </Loaded>
      )}
    </Card>
  );
}

/** Keeps a reading of each revision's counters from every update of the deployment. */
function useLiveCurves(deployment: Deployment, updatedMs: number): Map<number, TrafficCurves> {
  const history = useRef(new Map<number, CounterReading[]>()).current;
  for (const { number, requests, errors, outcomes, latency_ms } of deployment.revisions.filter(isReported)) {
    const readings = history.get(number) ?? [];
    if (updatedMs - (readings.at(-1)?.atMs ?? 0) < READING_INTERVAL_MIN_MS) continue;
    history.set(number, [...readings.slice(-READINGS_MAX), { atMs: updatedMs, requests, errors, outcomes, latency_ms }]);
  }

  return new Map([...history].map(([number, readings]) => [number, trafficRates(readings)]));
}

interface ChartsProps {
  /** By revision number. */
  curves: Map<number, TrafficCurves>;
  requestsTitle: string;
  empty: string;
  /** Marks values that may stand between gaps, where a line would not show them. */
  hasDots?: boolean;
}

function Charts({ curves, requestsTitle, empty, hasDots }: ChartsProps) {
  if (![...curves.values()].some((it) => it.requests.some((value) => value > 0))) return <p class="muted">{empty}</p>;

  const times = [...curves.values()].flatMap((it) => it.atMs);
  const [start, end] = [Math.min(...times), Math.max(...times)];
  const xRange: [number, number] | undefined = start === end ? [start - LONE_SAMPLE_MARGIN_MS, end + LONE_SAMPLE_MARGIN_MS] : undefined;
  const chart = (title: string, values: (curves: TrafficCurves) => number[], formatY: (value: number) => string, top: number, shape?: ChartSeries["shape"]) => {
    const series = [...curves].map(([number, it]): ChartSeries => ({ label: `revision ${number}`, x: it.atMs, y: values(it), color: revisionColor(number), shape }));
    const most = Math.max(0, ...series.map((it) => Math.max(0, ...it.y.filter(Number.isFinite))));
    return (
      <figure>
        <figcaption class="muted">{title}</figcaption>
        <LineChart label={title} series={series} xKind="time" xRange={xRange} formatY={formatY} yRange={[0, most > 0 ? most * 1.2 : top]} height={160} syncKey="traffic" legend={false} />
      </figure>
    );
  };
  const dots = hasDots ? "line-points" : undefined;
  return (
    <div class="stack">
      <div class="trend-charts">
        {chart(requestsTitle, (it) => it.requests, (value) => formatNumber(value, 3), 1)}
        {chart("Unsuccessful requests", (it) => it.failedRatio, (value) => formatPercent(value, 1), 0.01, dots)}
        {chart("p95 time to first byte, rounded up", (it) => it.p95Ms, (value) => `${formatNumber(value)} ms`, 10, dots ?? "steps")}
      </div>
      <Legend items={[...curves.keys()].reverse().map((number) => ({ label: `revision ${number}`, color: revisionColor(number) }))} />
    </div>
  );
}
