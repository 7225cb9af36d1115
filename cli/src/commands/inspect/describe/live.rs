//! The part of a deployment's view about its model's quality on captured rows, and their drift.

use std::collections::BTreeMap;

use runyard_checks::TableComparison;
use runyard_output::{
    Cell, Column, RenderOptions, Table, age, count, escape_controls, number, time,
};
use runyard_proto::v1;

use super::capture::{describe_rows, exact_percent, labelled_share};
use crate::commands::data::datasets::column_ranking;

/// The periods and the changed columns that are shown, unless the output is wide.
const ROWS_MAX: usize = 6;
/// The metrics that fit beside each other on a terminal.
const METRICS_PER_TABLE: usize = 2;

type SelectEstimate = fn(&v1::LiveMetric) -> Option<&v1::LiveEstimate>;

/// Returns whether a report says only that chats without labels have no predictions and no features.
pub(super) fn is_irrelevant(report: &v1::LiveReport, deployment: &v1::Deployment) -> bool {
    deployment.revisions.iter().any(|revision| revision.tokens.is_some())
        && deployment.capture.iter().all(|capture| capture.labelled_rows == 0)
        && report.quality.iter().all(|quality| !quality.unavailable_reason.is_empty())
        && report.drift.iter().all(|drift| !drift.unavailable_reason.is_empty())
}

pub(super) fn render_live(report: &v1::LiveReport, options: &RenderOptions) -> String {
    let model = escape_controls(&format!("{}@{}", report.model, report.model_version));
    let quality = report.quality.iter().map(|quality| render_quality(&model, quality, options));
    let drift = report.drift.iter().map(|drift| render_drift(drift, options));
    let mut text: String = quality.chain(drift).collect();

    // The time is 0 while the coordinator cannot read the report.
    if report.computed_ms > 0 && !text.is_empty() {
        text.push_str(&format!(
            "computed {} ago; the chance of a false alarm is at most {}\n",
            age(options.now_ms, report.computed_ms),
            exact_percent(report.false_alarm_rate)
        ));
    }
    text
}

fn render_quality(model: &str, quality: &v1::LiveQuality, options: &RenderOptions) -> String {
    let replaced = quality.replaced_models.len() as u64;
    let title = match replaced {
        0 => format!("\nlive quality of {model}"),
        _ => format!("\nlive quality of {model} and {}", count(replaced, "replaced model")),
    };
    if !quality.unavailable_reason.is_empty() {
        return format!("{title}: {}\n", escape_controls(&quality.unavailable_reason));
    }

    let mut text = format!(
        "{title}: {}; {} intervals\n",
        describe_rows(quality.rows, quality.labelled_rows),
        exact_percent(quality.level)
    );
    let tables = quality.metrics.chunks(METRICS_PER_TABLE);
    let tables: Vec<_> = tables
        .map(|metrics| {
            metric_table(metrics, (replaced > 0).then_some(model), options).render(options)
        })
        .collect();
    text.push_str(&tables.join("\n"));

    for metric in &quality.metrics {
        let remarks = [&metric.unavailable_reason, &metric.detail];
        for remark in remarks.into_iter().filter(|remark| !remark.is_empty()) {
            let line = if metric.has_fallen || metric.has_replaced_fall {
                format!("! {remark}")
            } else {
                format!("{}: {remark}", metric.name)
            };
            text.push_str(&escape_controls(&line));
            text.push('\n');
        }
    }
    text.extend(quality.notes.iter().map(|note| format!("note: {}\n", escape_controls(note))));
    text
}

/// Returns a table with a column for each metric, and rows from the promotion to the newest labels.
/// `serving` names the promoted model if there are several, which adds a column.
fn metric_table(
    metrics: &[v1::LiveMetric],
    serving: Option<&str>,
    options: &RenderOptions,
) -> Table {
    let mut columns =
        vec![Column::untruncated("FROM"), Column::new("ROWS"), Column::new("LABELLED")];
    columns.extend(serving.map(|_| Column::new("MODEL")));
    columns.extend(metrics.iter().map(|metric| Column::with_csv_title(&metric.name, &metric.name)));
    let mut table = Table::new(columns, "");

    // These values are from another number of rows for each metric.
    let summary_row = |name: &str, model: &str, select: SelectEstimate| {
        let mut cells = vec![Cell::new(name), Cell::default(), Cell::default()];
        cells.extend(serving.map(|_| Cell::new(model)));
        cells.extend(metrics.iter().map(|metric| {
            let text = describe_estimate(select(metric), metric);
            match select(metric).map_or(0, |estimate| estimate.examples) {
                0 => Cell::new(text),
                examples => Cell::new(format!("{text}, n={examples}")),
            }
        }));
        cells
    };
    table.row(summary_row("promotion", serving.unwrap_or_default(), |metric| {
        metric.at_promotion.as_ref()
    }));

    // Labels come late, so the newest periods often have none and would hide the others.
    let periods = metrics.iter().flat_map(|metric| &metric.series);
    let periods: BTreeMap<u64, &v1::LivePeriod> = periods
        .filter(|period| options.wide || period.estimate.is_some())
        .map(|period| (period.start_ms, period))
        .collect();
    let hidden = if options.wide { 0 } else { periods.len().saturating_sub(ROWS_MAX) };
    for (start_ms, period) in periods.into_iter().skip(hidden) {
        let mut cells = vec![
            // A period can be shorter than a minute.
            Cell::new(time(start_ms - start_ms % 1_000).replace(".000", "")),
            Cell::new(period.rows),
            Cell::new(labelled_share(period.labelled_rows, period.rows)),
        ];
        cells.extend(serving.map(|_| Cell::new(describe_models(&period.models))));
        cells.extend(metrics.iter().map(|metric| {
            let period = metric.series.iter().find(|period| period.start_ms == start_ms);
            Cell::new(describe_estimate(period.and_then(|period| period.estimate.as_ref()), metric))
        }));
        table.row(cells);
    }

    // A fall is shown on the rows that reveal it, which may be far fewer than usual.
    let counts = metrics.iter().filter_map(|metric| Some(metric.recent.as_ref()?.examples));
    let newest = match counts.clone().min().zip(counts.max()) {
        Some((least, most)) if least < most => format!("newest {least} to {most} labels"),
        Some((rows, _)) => format!("newest {}", count(rows, "label")),
        None => "newest labels".to_owned(),
    };
    table.row(summary_row(&newest, "", |metric| metric.recent.as_ref()));
    table
}

fn describe_models(models: &[String]) -> String {
    match models {
        [newest, _, ..] => format!("{newest} +{}", models.len() - 1),
        _ => models.concat(),
    }
}

/// Returns text such as `91.20% (90.10% to 92.20%)`.
fn describe_estimate(estimate: Option<&v1::LiveEstimate>, metric: &v1::LiveMetric) -> String {
    let Some(estimate) = estimate else { return "-".to_owned() };
    let format =
        |value: f64| if metric.is_share { format!("{:.2}%", value * 100.0) } else { number(value) };

    let value = format(estimate.value);
    match (estimate.low.map(format), estimate.high.map(format)) {
        (Some(low), Some(high)) => format!("{value} ({low} to {high})"),
        (Some(low), None) => format!("{value} ({low} or more)"),
        (None, Some(high)) => format!("{value} ({high} or less)"),
        (None, None) => value,
    }
}

fn render_drift(drift: &v1::LiveDrift, options: &RenderOptions) -> String {
    let Ok(comparison) = serde_json::from_str::<TableComparison>(&drift.comparison_json) else {
        let reason = match drift.unavailable_reason.as_str() {
            "" => "this client cannot read the report; see `-o json`",
            reason => reason,
        };
        return format!("\ndrift: {}\n", escape_controls(reason));
    };

    let mut text = format!(
        "\ndrift of {} from {}: {} of {} changed by more than {}\n",
        count(comparison.rows[1], "recent row"),
        escape_controls(&drift.reference),
        comparison.drifted_columns,
        count(comparison.compared_columns as u64, "column"),
        exact_percent(comparison.tolerance)
    );
    let changed = comparison.columns.iter().filter(|column| !column.changes.is_empty());
    let shown = if options.wide { usize::MAX } else { ROWS_MAX };
    text.push_str(&column_ranking(changed.clone().take(shown)).render(options));
    if changed.count() > shown {
        text.push_str("more columns changed; see `-o wide`\n");
    }
    if !drift.detail.is_empty() {
        text.push_str(&format!("{}\n", escape_controls(&drift.detail)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPTIONS: RenderOptions =
        RenderOptions { now_ms: 0, wide: false, width: None, color: false };

    fn estimate(value: f64) -> Option<v1::LiveEstimate> {
        Some(v1::LiveEstimate {
            value,
            low: Some(value - 0.01),
            high: Some(value + 0.01),
            examples: 9,
        })
    }

    #[test]
    fn periods_without_labels_do_not_hide_the_measured_ones() {
        let period = |day: u64| v1::LivePeriod {
            start_ms: day * 86_400_000,
            end_ms: (day + 1) * 86_400_000,
            rows: 200,
            labelled_rows: if day == 1 { 50 } else { 0 },
            estimate: estimate(0.8).filter(|_| day == 1),
            models: vec!["churn@2".into(), "churn@1".into()],
        };
        let metric = v1::LiveMetric {
            name: "accuracy".into(),
            is_share: true,
            at_promotion: estimate(0.9),
            series: (1..20).map(period).collect(),
            recent: estimate(0.7),
            has_fallen: true,
            detail: "it fell".into(),
            ..Default::default()
        };
        let quality = v1::LiveQuality {
            rows: 400,
            labelled_rows: 50,
            level: 0.9,
            replaced_models: vec!["churn@2".into(), "churn@1".into()],
            notes: vec!["it is a sample".into()],
            metrics: vec![metric],
            ..Default::default()
        };

        let text = render_quality("churn@3", &quality, &OPTIONS);
        for part in [
            "400 rows, 50 (12%) with a label; 90% intervals",
            "90.00% (89.00% to 91.00%), n=9",
            "1970-01-02T00:00:00Z",
            "80.00% (79.00% to 81.00%)",
            "25%",
            "newest 9 labels",
            "! it fell",
            "of churn@3 and 2 replaced models",
            "churn@2 +1",
            "note: it is a sample",
        ] {
            assert!(text.contains(part), "`{part}` is missing in {text}");
        }
    }

    #[test]
    fn drift_lists_changed_columns_as_text_or_says_why_not() {
        let comparison = serde_json::json!({
            "rows": [900, 300], "tolerance": 0.1, "compared_columns": 4, "drifted_columns": 1,
            "columns": [{
                "name": "plan\u{1b}[2J", "role": runyard_checks::ColumnRole::Added,
                "is_drifted": true, "score": 0.4, "changes": ["it is new"],
                "null_shares": [null, 0.0], "bins": [], "new_categories": [],
            }],
        });
        let drift = v1::LiveDrift {
            reference: "dataset://churn@3".into(),
            comparison_json: comparison.to_string(),
            ..Default::default()
        };

        let text = render_drift(&drift, &OPTIONS);
        assert!(text.contains("1 of 4 columns changed by more than 10%"), "{text}");
        assert!(text.contains("it is new") && !text.contains('\u{1b}'), "{text}");

        let drift = v1::LiveDrift { unavailable_reason: "no table".into(), ..Default::default() };
        assert_eq!(render_drift(&drift, &OPTIONS), "\ndrift: no table\n");
    }
}
