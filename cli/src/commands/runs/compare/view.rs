//! Prints a comparison as tables and charts, as Markdown, or as one row per run.
//!
//! A curve's `name` is that of its metric, and its `key` may add the task: `TASK:NAME`.

use runyard_errors::Result;
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, count, escape_controls, json_of, number,
};
use serde_json::Value;

use super::changes::{self, Markup};
use super::chart;
use super::comparison::{RunComparison, RunCurve, target_name};
use crate::commands::inspect::describe::format_key_values;

/// Maximum number of charts unless metrics are named.
const CHARTS_MAX: usize = 4;
/// With more runs than both this and the number of parameters, runs are rows instead of columns.
const RUN_COLUMNS_MAX: usize = 4;

impl Printable for RunComparison {
    fn json(&self) -> Result<Value> {
        json_of("CompareRunsResponse", &self.response)
    }

    fn names(&self) -> Vec<String> {
        let summaries = self.response.items.iter().flat_map(|item| &item.summary);
        summaries.map(|run| target_name(run).to_owned()).collect()
    }

    /// Returns one row per run, for CSV.
    fn table(&self, _options: &RenderOptions) -> Table {
        let params = self.params(/* include_equal */ true);
        let metrics = self.curves_by(|curve| &curve.key);
        let titles = ["run", "label", "state"].into_iter().map(str::to_owned);
        let titles = titles.chain(params.iter().map(|(name, _)| format!("params.{name}")));
        let metric_titles =
            |key| ["last", "min", "max"].map(|part| format!("metrics.{key}.{part}"));
        let titles = titles.chain(metrics.keys().flat_map(metric_titles));

        let mut table = Table::new(
            Vec::from_iter(titles.map(|title| Column::with_csv_title(&title, &title))),
            "",
        );
        for (index, item) in self.response.items.iter().enumerate() {
            let Some(run) = &item.summary else { continue };
            let mut cells =
                vec![Cell::new(target_name(run)), Cell::new(&run.label), Cell::state(&run.state)];
            cells.extend(params.iter().map(|(_, values)| Cell::new(values[index].unwrap_or(""))));
            for curves in metrics.values() {
                // Of a task's curves of one metric, the last has the task's last value.
                let run_curve = curves.iter().rfind(|run_curve| run_curve.run_index == index);
                let extremes = run_curve.map_or([None; 2], |run_curve| {
                    [run_curve.curve.lowest, run_curve.curve.highest]
                });
                cells.push(number_cell(run_curve.and_then(|run_curve| run_curve.last_value)));
                cells.extend(extremes.map(|point| number_cell(point.map(|point| point.value))));
            }
            table.row(cells);
        }
        let summaries = self.response.items.iter().flat_map(|item| &item.summary);
        table.add_column_if_used("TITLE", summaries.map(|run| run.title.clone()).collect());
        table.add_column_if_used("TAGS", self.tags());
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let mut parts = self.tables(options, Markup::Terminal);
        parts.extend(self.charts(options));
        parts.extend(changes::diffs(&self.response, Markup::Terminal));
        Some(parts.join("\n"))
    }

    fn markdown(&self, options: &RenderOptions) -> Option<String> {
        let mut parts = self.tables(options, Markup::Markdown);
        parts.extend(changes::diffs(&self.response, Markup::Markdown));
        Some(parts.join("\n"))
    }
}

impl RunComparison {
    fn tables(&self, options: &RenderOptions, markup: Markup) -> Vec<String> {
        let mut parts = vec![markup.table(&self.params_table(options), options)];
        if self.response.items.len() > 1 && self.params(/* include_equal */ false).is_empty() {
            parts.push("No parameter differs.\n".into());
        }
        parts.extend(changes::summaries(&self.response, markup, options));

        let metrics = self.metrics_table();
        parts.push(if metrics.is_empty() {
            "No metrics.\n".into()
        } else {
            markup.table(&metrics, options)
        });
        parts
    }

    /// Returns the runs' states and the parameters that differ, or with `-o wide` all of them.
    fn params_table(&self, options: &RenderOptions) -> Table {
        let labels = self.labels();
        let tags = self.tags();
        let mut params = self.params(options.wide);
        if tags.iter().any(|tags| !tags.is_empty()) {
            params.insert(0, ("tags", tags.iter().map(|tags| Some(tags.as_str())).collect()));
        }
        let state = |index: usize| {
            let summary = self.response.items[index].summary.as_ref();
            match summary.and_then(|summary| summary.run.as_ref()) {
                Some(run) => Cell::run_state(run),
                None => Cell::state(summary.map_or("", |run| &run.state)),
            }
        };
        let value = |value: Option<&str>| Cell::new(value.unwrap_or("–"));
        let named_column = |title: &str| Column::with_csv_title(title, title);

        if labels.len() > RUN_COLUMNS_MAX.max(params.len()) {
            let columns = [Column::untruncated("RUN"), Column::new("STATE")].into_iter();
            let columns = columns.chain(params.iter().map(|(name, _)| named_column(name)));
            let mut table = Table::new(Vec::from_iter(columns), "");
            for (index, label) in labels.iter().enumerate() {
                let values = params.iter().map(|(_, values)| value(values[index]));
                table.row(Vec::from_iter(
                    [Cell::new(label), state(index)].into_iter().chain(values),
                ));
            }
            return table;
        }

        let columns = [Column::untruncated("RUN")]
            .into_iter()
            .chain(labels.iter().map(|label| named_column(label)));
        let mut table = Table::new(Vec::from_iter(columns), "");
        let states = (0..labels.len()).map(state);
        table.row(Vec::from_iter([Cell::new("state")].into_iter().chain(states)));
        for (name, values) in params {
            table.row(Vec::from_iter(
                [Cell::new(name)].into_iter().chain(values.into_iter().map(value)),
            ));
        }
        table
    }

    /// Returns the tags of each target that is a whole run.
    fn tags(&self) -> Vec<String> {
        let runs = self.response.items.iter().map(|item| item.summary.as_ref()?.run.as_ref());
        runs.map(|run| run.map(|run| format_key_values(&run.tags)).unwrap_or_default()).collect()
    }

    fn metrics_table(&self) -> Table {
        let labels = self.labels();
        let metrics = self.curves_by(|curve| &curve.key);
        let has_direction =
            metrics.values().flatten().all(|run_curve| run_curve.curve.lower_is_better.is_some());
        let columns = [
            Column::new("METRIC"),
            Column::untruncated("RUN"),
            Column::untruncated("LAST"),
            Column::untruncated("BEST"),
            Column::new("AT STEP"),
            Column::wide_only_if("MIN", has_direction),
            Column::wide_only_if("MAX", has_direction),
            Column::new("POINTS"),
        ];

        let mut table = Table::new(columns, "");
        for (key, run_curve) in metrics
            .iter()
            .flat_map(|(key, curves)| curves.iter().map(move |run_curve| (key, run_curve)))
        {
            table.row([
                Cell::new(key),
                Cell::new(
                    format!("{} {}", labels[run_curve.run_index], run_curve.curve.source)
                        .trim_end(),
                ),
                number_cell(run_curve.last_value),
                number_cell(run_curve.best().map(|best| best.value)),
                Cell::new(run_curve.best().map(|best| best.step.to_string()).unwrap_or_default()),
                number_cell(run_curve.curve.lowest.map(|point| point.value)),
                number_cell(run_curve.curve.highest.map(|point| point.value)),
                Cell::new(run_curve.curve.count),
            ]);
        }
        table
    }

    /// Returns a chart per metric that has a curve, first those known to be minimized or maximized.
    fn charts(&self, options: &RenderOptions) -> Vec<String> {
        let labels = self.labels();
        let mut metrics = Vec::from_iter(self.curves_by(|curve| &curve.name));
        metrics
            .retain(|(_, curves)| curves.iter().any(|run_curve| run_curve.curve.steps.len() > 1));
        metrics.sort_by_key(|(_, curves)| curves[0].curve.lower_is_better.is_none());

        let chart_limit = if self.has_chosen_metrics { metrics.len() } else { CHARTS_MAX };
        let mut parts: Vec<String> = metrics
            .iter()
            .take(chart_limit)
            .filter_map(|(name, curves)| titled_chart(name, curves, &labels, options))
            .collect();
        if metrics.len() > chart_limit {
            let omitted = count((metrics.len() - chart_limit) as u64, "more metric");
            parts.push(format!("Choose from {omitted} with --metric NAME.\n"));
        }
        parts
    }
}

fn titled_chart(
    name: &str,
    curves: &[RunCurve<'_>],
    labels: &[String],
    options: &RenderOptions,
) -> Option<String> {
    let label = |run_curve: &RunCurve<'_>| {
        let task = run_curve
            .curve
            .key
            .strip_suffix(&run_curve.curve.name)
            .unwrap_or("")
            .trim_end_matches(':');
        let (run, label) = (&labels[run_curve.run_index], &run_curve.curve.label);
        let shard = format!("[shard={label}]");
        let is_named = task.contains(&shard) || run.contains(&shard);
        let mut words = vec![
            run.clone(),
            task.to_owned(),
            if is_named { String::new() } else { label.clone() },
            run_curve.curve.source.clone(),
        ];
        words.retain(|word| !word.is_empty());
        let steps: Vec<String> =
            run_curve.curve.resumed_at.iter().map(ToString::to_string).collect();
        words.extend((!steps.is_empty()).then(|| format!("(resumed at {})", steps.join(", "))));
        let mut points = run_curve.curve.steps.iter().zip(&run_curve.curve.values);
        let first_non_finite = points.find(|(_, value)| !value.is_finite());
        words.extend(first_non_finite.map(|(step, value)| format!("({value} at step {step})")));
        escape_controls(&words.join(" "))
    };

    let drawn = curves.iter().filter(|run_curve| !run_curve.curve.steps.is_empty());
    let drawn: Vec<_> = drawn.map(|run_curve| (label(run_curve), run_curve.curve)).collect();
    let limit_note = if drawn.len() > chart::CURVES_MAX {
        format!(" (the first {} of {} curves)", chart::CURVES_MAX, drawn.len())
    } else {
        String::new()
    };
    Some(format!("{}{limit_note}\n{}", escape_controls(name), chart::draw(&drawn, options)?))
}

fn number_cell(value: Option<f64>) -> Cell {
    value.map(|value| Cell::with_csv(number(value), value)).unwrap_or_default()
}
