// How far a sweep has come, and what it has found.

import { useMemo } from "preact/hooks";
import type { Sweep } from "../../api";
import { Card, Facts, LineChart, Message, Segmented, Stats, type ChartSeries } from "../../components";
import { formatDuration, formatNumber, formatPercent, plural } from "../../format";
import { links, useParam } from "../../router";
import { seriesColor } from "../../theme";
import { suitsLogAxis } from "./dimensions";

export function Headlines({ sweep: { progress, best, gpu_ms, gpu_ms_saved, run_ms, run_ms_saved } }: { sweep: Sweep }) {
  if (!progress) return null;
  const { confirmed } = progress;
  const counts = Object.entries({ running: progress.running, complete: progress.complete, "stopped early": progress.stopped, failed: progress.failed });
  const interval = confirmed?.low === undefined ? "" : `, 95% interval ${formatNumber(confirmed.low)} to ${formatNumber(confirmed.high)}`;
  const [used, saved] = gpu_ms > 0 ? [gpu_ms, gpu_ms_saved] : [run_ms, run_ms_saved];
  const scoredBy = progress.summary && `; scored by each trial's ${progress.summary} value`;
  const budget = gpu_ms > 0 && progress.gpu_ms_budget ? ` of ${formatDuration(progress.gpu_ms_budget)}` : "";
  return (
    <Stats
      items={[
        [`Best ${progress.metric}`, best ? formatNumber(best.trial_value) : "–", `${progress.goal === "min" ? "lower" : "higher"} is better${scoredBy}`],
        confirmed
          ? ["Confirmed with new seeds", formatNumber(confirmed.value), plural(confirmed.runs, "run") + interval]
          : ["Confirmation runs", progress.confirming && `${progress.confirmations_finished} of ${progress.confirmations_planned}`],
        ["Trials finished", `${progress.finished} of ${progress.planned}`, counts.filter(([, count]) => count > 0).map(([word, count]) => `${count} ${word}`).join(", ")],
        [gpu_ms > 0 ? "GPU time" : "Time in trials", used > 0 && formatDuration(used) + budget, saved > 0 && `early stopping saved about ${formatDuration(saved)}`],
      ]}
    />
  );
}

/** Returns the trials' scores and the best score so far, in the order in which the trials finished. */
function historySeries({ trials, history }: Sweep): ChartSeries[] {
  const finished = trials.filter(({ ended_ms }) => ended_ms > 0).sort((a, b) => a.ended_ms - b.ended_ms);
  const numbers = new Map(finished.map(({ task }, index) => [task, index + 1]));
  const points = (status: string, label: string, color: string): ChartSeries[] => {
    const own = finished.filter((trial) => trial.status === status && trial.value !== undefined);
    return own.length === 0 ? [] : [{ label, color, shape: "points", x: own.map(({ task }) => numbers.get(task) ?? 0), y: own.map(({ value }) => value ?? NaN) }];
  };
  const line = finished.flatMap((_, index) => {
    const record = history.findLast(({ task, trials }) => (numbers.get(task) ?? trials) <= index + 1);
    return record ? [{ x: index + 1, y: record.value }] : [];
  });
  return [
    { label: "best so far", color: seriesColor(1), shape: "steps", x: line.map(({ x }) => x), y: line.map(({ y }) => y) },
    ...points("stopped", "stopped early", "--faint"),
    ...points("complete", "complete", seriesColor(0)),
  ];
}

export function BestSoFar({ sweep }: { sweep: Sweep }) {
  const series = useMemo(() => historySeries(sweep), [sweep]);
  const [axis, setAxis] = useParam("scores", suitsLogAxis(series.flatMap(({ y }) => y)) ? "log" : "linear");
  return (
    <Card title="Best so far" actions={<Segmented label="Y axis" options={[["linear", "Linear"], ["log", "Log"]]} value={axis} onChange={setAxis} />}>
      <LineChart label="Scores in the order in which the trials finished" series={series} xLabel="trials finished:" logY={axis === "log"} height={210} />
    </Card>
  );
}

export function BestParameters({ sweep: { best, importance, importance_note: note, progress } }: { sweep: Sweep }) {
  const absence = progress?.complete ? "No trial qualifies as the best." : "No trial is complete yet.";
  return (
    <Card title="Best parameters" actions={best && <a href={links.logs(best.task)}>{best.task.split("/").at(-1)}</a>}>
      <div class="stack">
        {best ? <Facts items={Object.entries(best.params).map(([name, value]) => [name, <code key={name}>{value}</code>])} /> : <p class="muted">{absence}</p>}
        <div>
          <h3>Importance</h3>
          {importance.length === 0 && <p class="muted"><Message text={note || "The trials are too few to tell which parameters matter."} /></p>}
          <div class="bars importance">
            {importance.map(({ name, share }) => (
              <div key={name}>
                <span class="truncate muted" title={name}>{name}</span>
                <span class="bar-track"><span style={{ width: formatPercent(share, 1) }} /></span>
                <span class="number">{formatPercent(share)}</span>
              </div>
            ))}
          </div>
        </div>
      </div>
    </Card>
  );
}
