//! `runyard usage`: reports GPU-hours and utilization by project and user, and requests by key and model.

mod requests;

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, json_of, percent, time_to_minute,
};
use runyard_proto::v1;
use serde_json::Value;

use self::requests::RequestsView;
use super::queue::{OTHER_PROJECTS, format_hours};
use crate::commands::runs::logs::parse_past_time;

const DAY_MS: u64 = 86_400_000;

/// Arguments of `runyard usage`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Start of the period: a duration ago (7d), a date (2026-01-31) or a timestamp. Usage is
    /// recorded by UTC day, so the whole of that day counts
    #[arg(long, value_name = "WHEN", default_value = "30d")]
    since: String,
    /// End of the period, in the format of --since; the whole of that day counts [default: now]
    #[arg(long, value_name = "WHEN")]
    until: Option<String>,
    /// Show one row per user or per project, instead of one per user in each project. `key` shows
    /// the deployments' requests and tokens by API key and model instead, and `model` by model alone
    #[arg(long, value_enum)]
    by: Option<UsageGrouping>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum UsageGrouping {
    User,
    Project,
    Key,
    Model,
}

/// Runs `runyard usage`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let now_ms = env.printer.render_options().now_ms;
    let since_ms = parse_time_or_date("--since", &args.since, "00:00:00", now_ms)?;
    let until_ms = args.until.as_deref().map(|text| period_end(text, now_ms)).transpose()?;
    let by = args.by.map_or("", |by| match by {
        UsageGrouping::User => "user",
        UsageGrouping::Project => "project",
        UsageGrouping::Key | UsageGrouping::Model => "",
    });

    let client = env.read_only_client().await?;
    let read =
        client.read(|client| {
            let mut fleet = client.fleet();
            async move {
                fleet.get_usage(v1::UsageRequest { since_ms, until_ms, by: by.to_owned() }).await
            }
        });
    let report = UsageView { response: read.await?, by: args.by };

    if let Some(by @ (UsageGrouping::Key | UsageGrouping::Model)) = args.by {
        RequestsView::new(report.response, by == UsageGrouping::Key).show(env)?;
        return Ok(ExitOutcome::OK);
    }

    env.printer.show(&report)?;
    if let Some(recorded) = report.response.recorded_since_ms
        && !env.printer.is_structured_format()
    {
        env.printer.note(&describe_period(&report.response, recorded));
        if report.response.requests.is_some_and(|requests| !requests.items.is_empty()) {
            env.printer.note("`runyard usage --by key` shows requests and tokens.");
        }
    }
    Ok(ExitOutcome::OK)
}

/// Parses `--until`, and rounds it up to the end of its UTC day.
fn period_end(text: &str, now_ms: u64) -> Result<u64> {
    Ok(parse_time_or_date("--until", text, "23:59:59", now_ms)?.next_multiple_of(DAY_MS))
}

/// Parses a time, or a date, which stands for `time_of_day` on that date.
fn parse_time_or_date(flag: &str, text: &str, time_of_day: &str, now_ms: u64) -> Result<u64> {
    parse_past_time(flag, text, now_ms)
        .or_else(|error| {
            parse_past_time(flag, &format!("{text}T{time_of_day}Z"), now_ms).map_err(|_| error)
        })
        .map_err(|error| error.help("use a duration (7d) or a UTC date (2026-01-31)"))
}

fn describe_period(response: &v1::UsageResponse, recorded_since_ms: u64) -> String {
    let (from, to) = (time_to_minute(response.since_ms), time_to_minute(response.until_ms));
    if response.since_ms == recorded_since_ms {
        format!("From {from}, when the records begin, to {to}.")
    } else {
        format!("From {from} to {to}. The records begin at {}.", time_to_minute(recorded_since_ms))
    }
}

#[derive(Debug)]
struct UsageView {
    response: v1::UsageResponse,
    by: Option<UsageGrouping>,
}

impl UsageView {
    /// Returns a row's leading values: its project, its user or both, depending on `--by`.
    fn grouping_keys<T>(&self, project: T, user: T) -> Vec<T> {
        match self.by {
            None | Some(UsageGrouping::Key | UsageGrouping::Model) => vec![project, user],
            Some(UsageGrouping::Project) => vec![project],
            Some(UsageGrouping::User) => vec![user],
        }
    }

    fn cells(&self, item: &v1::Usage, label: Option<&str>) -> Vec<Cell> {
        let mut cells = self.grouping_keys(Cell::new(&item.project), Cell::new(&item.user));
        if let Some((first, label)) = cells.first_mut().zip(label) {
            *first = Cell::new(label);
        }

        let ratio_cell = |ratio: Option<f64>| match ratio {
            _ if item.gpu_ms == 0 => Cell::with_csv("-", ""),
            Some(ratio) => Cell::with_csv(percent(ratio), ratio),
            None => Cell::with_csv("unknown", ""),
        };
        // The fraction of the GPU time for which utilization was sampled.
        let measured = (item.measured_gpu_ms as f64 / item.gpu_ms.max(1) as f64).min(1.0);
        let hours_cell = |ms| Cell::with_csv(format_hours(ms), ms as f64 / 3_600_000.0);
        cells.extend([
            hours_cell(item.gpu_ms),
            ratio_cell(item.utilization),
            ratio_cell(Some(measured)),
            hours_cell(item.cpu_ms),
            item.held_gpu_ms.map_or_else(|| Cell::with_csv("unknown", ""), hours_cell),
        ]);
        cells
    }

    /// Returns the table with a last row for the total, which CSV omits so that columns add up.
    fn table_with_total(&self, options: &RenderOptions) -> Option<Table> {
        if self.response.items.len() < 2 {
            return None;
        }

        let total = self.response.total.as_ref()?;
        let mut table = self.table(options);
        table.row(self.cells(total, Some("(total)")));
        Some(table)
    }
}

impl Printable for UsageView {
    fn json(&self) -> Result<Value> {
        json_of("UsageResponse", &self.response)
    }

    fn names(&self) -> Vec<String> {
        // The hidden row is the sum of all projects that the caller may not read.
        let visible = self.response.items.iter().filter(|item| !item.hidden);
        visible
            .map(|item| self.grouping_keys(item.project.as_str(), item.user.as_str()).join("/"))
            .collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let mut columns = self.grouping_keys(Column::new("PROJECT"), Column::new("USER"));
        let amounts = ["GPU-HOURS", "UTILIZATION", "MEASURED", "CPU-HOURS", "HELD-GPU-HOURS"];
        columns.extend(amounts.map(Column::untruncated));
        let mut table = Table::new(columns, "Nothing ran in this period.");
        for item in &self.response.items {
            table.row(self.cells(item, item.hidden.then_some(OTHER_PROJECTS)));
        }
        table
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        Some(self.table_with_total(options)?.render(options))
    }

    fn markdown(&self, options: &RenderOptions) -> Option<String> {
        Some(self.table_with_total(options)?.markdown(options))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_utilization_is_not_shown_as_zero() {
        let used = |user: &str, measured_gpu_ms, utilization| v1::Usage {
            user: user.into(),
            gpu_ms: 36_000_000,
            held_gpu_ms: Some(5_400_000),
            measured_gpu_ms,
            utilization,
            ..Default::default()
        };
        let items = vec![
            used("ada\u{1b}[2J", 18_000_000, Some(0.8)),
            v1::Usage { hidden: true, held_gpu_ms: None, ..used("", 0, None) },
        ];
        let total = Some(v1::Usage { gpu_ms: 72_000_000, ..used("", 18_000_000, Some(0.8)) });
        let response = v1::UsageResponse { items, total, ..Default::default() };
        let view = UsageView { response, by: Some(UsageGrouping::User) };
        let options = RenderOptions { now_ms: 0, wide: false, width: None, color: false };
        let text = view.text(&options).expect("text");
        let rows: Vec<String> = text
            .lines()
            .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
            .collect();
        assert!(rows[1].ends_with("10.00 80% 50% 0 1.50") && !text.contains('\u{1b}'), "{text}");
        assert_eq!(
            rows[2..],
            ["(other projects) 10.00 unknown 0% 0 unknown", "(total) 20.00 80% 25% 0 1.50"]
        );
        let csv = view.table(&options).csv();
        assert_eq!(csv.lines().last(), Some("(other projects),10,,0,0,"));
        assert_eq!(view.json().expect("json")["items"][1]["utilization"], Value::Null);
    }

    #[test]
    fn until_includes_its_date_but_not_the_day_after_a_midnight() {
        for text in ["1970-01-03", "1970-01-03T12:00:00Z", "1970-01-04T00:00:00Z"] {
            assert_eq!(period_end(text, 9).ok(), Some(3 * DAY_MS), "{text}");
        }
    }

    #[test]
    fn since_takes_a_date() {
        let period_start = |text, now_ms| parse_time_or_date("--since", text, "00:00:00", now_ms);
        assert_eq!(period_start("1970-01-03", 9).ok(), Some(2 * 86_400_000));
        assert_eq!(period_start("1d", 86_400_005).ok(), Some(5));
        let error = period_start("May", 9).expect_err("it is no time").render();
        assert!(error.contains("`May`") && error.contains("2026-01-31"), "{error}");
    }
}
