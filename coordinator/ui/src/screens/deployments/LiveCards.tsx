// The gate's metrics on labelled traffic, and the drift of the inputs from the training data.

import type { LiveDrift, LiveMetric, LiveQuality, LiveReport } from "../../api";
import { Age, Card, Chip, LineChart, Message } from "../../components";
import { formatCount, formatPercent, plural } from "../../format";
import { formatExact, formatValue } from "../gate/figures";
import { parseComparison } from "../run/drift";
import { ComparisonCard } from "../run/DriftCards";
import { describeInterval, describeRows, metricSeries } from "./capture";

export function LiveCards({ report }: { report: LiveReport }) {
  return (
    <>
      {report.quality && <QualityCard report={report} quality={report.quality} />}
      {report.drift && <DriftCard drift={report.drift} />}
    </>
  );
}

function QualityCard({ report, quality }: { report: LiveReport; quality: LiveQuality }) {
  const computed = report.computed_ms > 0 && <span class="muted small">computed <Age ms={report.computed_ms} /></span>;
  const serving = `${report.model}@${report.model_version}`;
  const replaced = quality.replaced_models.length;
  return (
    <Card title={`Live quality of ${serving}${replaced > 0 ? ` and ${plural(replaced, "replaced model")}` : ""}`} actions={computed} class="live-quality">
      {quality.unavailable_reason ? <p class="muted"><Message text={quality.unavailable_reason} /></p> : (
        <div class="stack">
          <div class="trend-charts">{quality.metrics.map((metric, index) => <MetricChart key={index} metric={metric} />)}</div>
          {quality.notes.map((note) => <p key={note} class="muted"><Message text={note} /></p>)}
          <p class="muted small">
            {describeRows(quality.rows, quality.labelled_rows)}. Bands are {formatPercent(quality.level, 2)} intervals, and the dashed line is the value of {serving} at promotion.
            The chance of a false alarm is at most {formatPercent(report.false_alarm_rate, 2)}.
          </p>
        </div>
      )}
    </Card>
  );
}

function MetricChart({ metric }: { metric: LiveMetric }) {
  const { name, recent, at_promotion: promoted, is_share: isShare } = metric;
  const series = metricSeries(metric);
  return (
    <figure>
      <figcaption>
        <span class="muted truncate" title={name}>{name}{metric.lower_is_better && " (lower is better)"}</span>
        {recent && (
          <span>
            <b class={metric.has_fallen ? "trend-value bad" : "trend-value"}>{formatValue(recent.value, isShare)}</b>
            <span class="muted small"> {describeInterval(recent, isShare)}, on the newest {plural(recent.examples, "labelled row")}</span>
          </span>
        )}
        {promoted && <span class="muted small">{formatValue(promoted.value, isShare)} at promotion ({describeInterval(promoted, isShare)})</span>}
      </figcaption>
      {series.length > 0 && (
        <LineChart
          label={`${name} on live traffic`}
          series={series}
          xKind="time"
          formatY={(value) => formatExact(Number(value.toPrecision(4)), isShare, false)}
          height={180}
          syncKey="live-quality"
        />
      )}
      {metric.unavailable_reason && <p class="muted"><Message text={metric.unavailable_reason} /></p>}
      {metric.detail && <p class={metric.has_fallen || metric.has_replaced_fall ? "bad" : "muted"}><Message text={metric.detail} /></p>}
    </figure>
  );
}

function DriftCard({ drift }: { drift: LiveDrift }) {
  const comparison = parseComparison(drift.comparison_json);
  if (!comparison) return <Card title="Drift of the inputs"><p class="muted"><Message text={drift.unavailable_reason} /></p></Card>;

  const [trainingRows, recentRows] = comparison.rows;
  const verdict = drift.has_drifted ? <Chip tone="bad">drift</Chip> : <Chip tone="good">no drift found</Chip>;
  return (
    <ComparisonCard
      title={<>Drift of the inputs {verdict}</>}
      comparison={comparison}
      facts={[
        ["Reference", `${drift.reference}, ${plural(trainingRows, "row")}`],
        ["Current", `${formatCount(recentRows)} recent rows${drift.detail && `: ${drift.detail}`}`],
      ]}
    />
  );
}
