//! `runyard storage retention`: shows and sets how long the data of finished runs is kept.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table, json_of, time_to_minute};
use runyard_proto::v1;
use runyard_types::DurationMs;
use serde_json::Value;

const DAY_MS: u64 = 86_400_000;

/// Arguments of `runyard storage retention`.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// How long a finished run keeps its outputs, code and inputs: a duration such as 90d, `never`
    /// to let nothing expire, or `default`
    #[arg(long, value_name = "PERIOD", value_parser = parse_period)]
    outputs: Option<String>,
    /// How long a finished run keeps its checkpoints
    #[arg(long, value_name = "PERIOD", value_parser = parse_period)]
    checkpoints: Option<String>,
    /// How long a finished run or a stopped replica keeps its logs and metric series
    #[arg(long, value_name = "PERIOD", value_parser = parse_period)]
    logs: Option<String>,
    /// How long a stage cache entry keeps its outputs after its last use
    #[arg(long, value_name = "PERIOD", value_parser = parse_period)]
    cache: Option<String>,
    /// How long a finished run keeps what its unsuccessful attempts wrote at their output paths
    #[arg(long, value_name = "PERIOD", value_parser = parse_period)]
    partial: Option<String>,
    /// Show or set the default, which applies where a project has no setting of its own
    #[arg(long)]
    all_projects: bool,
}

fn parse_period(text: &str) -> Result<String, String> {
    if matches!(text, "never" | "default") || DurationMs::parse(text).is_ok() {
        Ok(text.to_owned())
    } else {
        Err("expected a duration such as 90d or 12h, `never` or `default`".to_owned())
    }
}

pub(super) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let project = if args.all_projects { String::new() } else { client.project.clone() };
    let current = client.read(|client| {
        let (mut storage, project) = (client.storage(), project.clone());
        async move { storage.get_retention(v1::GetRetentionRequest { project }).await }
    });
    let mut policy = current.await?;

    // An empty period leaves the setting as it is.
    let periods = [args.outputs, args.checkpoints, args.logs, args.cache, args.partial]
        .map(Option::unwrap_or_default);
    if periods.iter().any(|period| !period.is_empty()) {
        let shortened = shortened_periods(&policy, &periods);
        if !shortened.is_empty() {
            let scope = if args.all_projects {
                "all projects".to_owned()
            } else {
                format!("project {project}")
            };
            env.confirm(&format!("permanently delete, in {scope}, {}?", shortened.join(" and ")))?;
        }

        let [outputs, checkpoints, logs, cache, partial] = periods;
        let request =
            v1::SetRetentionRequest { project, outputs, checkpoints, logs, cache, partial };
        let updated = client.write(|client| {
            let (mut storage, request) = (client.storage(), request.clone());
            async move { storage.set_retention(request).await }
        });
        policy = updated.await?;
    }

    env.printer.show(&RetentionView(policy))?;
    Ok(ExitOutcome::OK)
}

/// Describes the data that the new `periods` may keep for a shorter time than `policy` does.
/// Both are in the order outputs, checkpoints, logs, cache, partial.
fn shortened_periods(policy: &v1::RetentionPolicy, periods: &[String]) -> Vec<String> {
    let changes = policy.rules.iter().zip(periods).filter_map(|(rule, period)| {
        if period == "default" {
            return (!rule.is_default).then(|| format!("{} older than the default", rule.kind));
        }
        let new = DurationMs::parse(period)
            .ok()
            .filter(|new| rule.keep_ms.is_none_or(|old| new.0 < old))?;
        Some(format!("{} older than {}", rule.kind, format_period(new.0)))
    });
    changes.collect()
}

/// Formats a period so that `6m` cannot be taken for months.
fn format_period(ms: u64) -> String {
    let units = [(DAY_MS, "day"), (3_600_000, "hour"), (60_000, "minute"), (1_000, "second")];
    match units.into_iter().find(|(unit, _)| ms.is_multiple_of(*unit)) {
        Some((unit, name)) => runyard_output::count(ms / unit, name),
        None => DurationMs(ms).to_string(),
    }
}

struct RetentionView(v1::RetentionPolicy);

impl Printable for RetentionView {
    fn json(&self) -> Result<Value> {
        json_of("RetentionPolicy", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.rules.iter().map(|rule| rule.kind.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        // `expired_before_ms` is 0 until some data has expired.
        let has_none_expired = self.0.rules.iter().all(|rule| rule.expired_before_ms == 0);
        let columns = [
            Column::new("KIND"),
            Column::new("EXPIRES"),
            Column::new("SET FOR"),
            Column::wide_only_if("EXPIRED BEFORE", has_none_expired),
        ];

        let mut table = Table::new(columns, "");
        for rule in &self.0.rules {
            table.row([
                Cell::new(&rule.kind),
                rule.keep_ms.map_or(Cell::new("never"), |ms| {
                    Cell::with_csv(format!("after {}", format_period(ms)), ms)
                }),
                if rule.is_default {
                    Cell::new("all projects")
                } else {
                    Cell::new(format!("project {}", self.0.project))
                },
                Cell::new(if rule.expired_before_ms == 0 {
                    String::new()
                } else {
                    time_to_minute(rule.expired_before_ms)
                }),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_shorter_retention_needs_confirmation_and_its_unit_is_spelled_out() {
        let rule = |kind: &str, keep_ms| v1::RetentionRule {
            kind: kind.into(),
            keep_ms,
            ..Default::default()
        };
        let rules = vec![
            rule("outputs", None),
            rule("checkpoints", Some(DAY_MS)),
            rule("logs", Some(DAY_MS)),
        ];
        let policy = v1::RetentionPolicy { project: "p".into(), rules };
        let periods = ["6m", "2d", "never"].map(str::to_owned);
        assert_eq!(shortened_periods(&policy, &periods), ["outputs older than 6 minutes"]);
    }
}
