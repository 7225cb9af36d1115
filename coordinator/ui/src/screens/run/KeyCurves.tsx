import { useMemo } from "preact/hooks";
import { useRpc, type Run } from "../../api";
import { curvePoints, legendLabel, metricPanels, type Panel } from "../../charts/panels";
import { Card, LineChart } from "../../components";
import { formatNumber, plural } from "../../format";
import { links } from "../../router";
import { seriesColor } from "../../theme";
import { allTasks, isSettled } from "./tasks";

const CURVES_SHOWN = 3;
/** The coordinator reads every task's series for these charts, so a larger run has them only in its own tab. */
const TASKS_MAX = 100;
const SCORE = /loss|acc|score|reward|f1|auc|perplexity|bleu|error/i;

/** A preview of a run's most telling curves. It is empty if the run has none; the Metrics tab reports errors. */
export function KeyCurves({ run }: { run: Run }) {
  const request = allTasks(run).length <= TASKS_MAX ? { targets: [run.name], points_max: 150 } : null;
  const { data } = useRpc("Experiments/CompareRuns", request, { intervalMs: isSettled(run) ? 0 : 10_000 });
  const all = useMemo(() => metricPanels(data?.items ?? []), [data]);
  const shown = all.filter(({ isScalar }) => !isScalar).sort((a, b) => Number(SCORE.test(b.name)) - Number(SCORE.test(a.name))).slice(0, CURVES_SHOWN);
  if (shown.length === 0) return null;
  return (
    <Card title="Curves" actions={<a href={links.run(run.name, { tab: "metrics" })}>{all.length > 1 ? `All ${plural(all.length, "metric")}` : "Open"}</a>}>
      <div class="run-curves">{shown.map((panel) => <KeyCurve key={panel.name} panel={panel} />)}</div>
    </Card>
  );
}

function KeyCurve({ panel }: { panel: Panel }) {
  const series = useMemo(() => panel.curves.map((one) => ({ ...curvePoints(one, "step", 0), label: legendLabel(one), color: seriesColor(one.colorIndex) })), [panel]);
  const last = panel.curves.length === 1 ? panel.curves[0]?.curve.last : undefined;
  return (
    <div>
      <div class="row">
        <h3 class="truncate grow" title={panel.name}>{panel.name}</h3>
        <span class="number muted" title="The last value">{formatNumber(last?.value)}</span>
      </div>
      <LineChart label={panel.name} series={series} xKind="integer" xLabel="step" height={140} syncKey="step" legend />
    </div>
  );
}
