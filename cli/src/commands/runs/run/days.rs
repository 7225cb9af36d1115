//! `runyard run --days`: submits an ordinary run for each day of a range, a few at a time.

mod report;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::OnceLock;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use runyard_client::{Client, CommandContext, RunUpdate, is_finished};
use runyard_errors::ErrorCause;
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{Progress, escape_controls};
use runyard_pipeline::{Code, Day};
use runyard_proto::v1;

use self::report::{DayOutcome, RangeReport, first_line};
use super::attach::summary_line;
use super::{Args, announce, submit};

/// The longest range. A longer one probably has a mistyped year.
const DAYS_MAX: usize = 3_660;

// The flags that run a pipeline for a range of days.
#[derive(Debug, clap::Args)]
pub(super) struct DayRangeArgs {
    /// Start one run for each day, such as day=2026-03-01..2026-03-31, with that parameter set to its
    /// date; wait for them, and list the results
    #[arg(long, value_name = "PARAM=FIRST..LAST", value_parser = parse_range,
          conflicts_with_all = ["detach", "wait_for", "timeout", "exit_status", "idempotency_key",
                                "repeat", "resume_from", "reuse", "command"])]
    pub(super) days: Option<DayRange>,
    /// Number of --days that run at once [default: 3]
    #[arg(long, value_name = "N", requires = "days",
          value_parser = clap::value_parser!(u8).range(1..=32))]
    parallel: Option<u8>,
}

/// The values of a date parameter, including both ends.
#[derive(Debug, Clone)]
pub(super) struct DayRange {
    param: String,
    first: Day,
    last: Day,
}

fn parse_range(text: &str) -> Result<DayRange, String> {
    let Some((param, days)) = text.split_once('=').filter(|(param, _)| !param.is_empty()) else {
        return Err("name the parameter and its dates, as in day=2026-03-01..2026-03-31".to_owned());
    };
    let (first, last) = days.split_once("..").unwrap_or((days, days));
    let (first, last): (Day, Day) = (first.parse()?, last.parse()?);

    if last < first {
        return Err(format!("the earlier date comes first: {last}..{first}"));
    }
    if first.through(last).nth(DAYS_MAX).is_some() {
        return Err(format!(
            "the range has more than {DAYS_MAX} days; check the years, or split it"
        ));
    }
    Ok(DayRange { param: param.to_owned(), first, last })
}

/// Runs the range, and prints what became of each day, even after an error or Ctrl-C.
pub(super) async fn run(
    args: &Args,
    range: &DayRange,
    env: &CommandContext,
) -> Result<ExitOutcome> {
    if args.source.file.as_deref() == Some(Path::new("-")) {
        return Err(
            CliError::usage("--days cannot read the pipeline from stdin").help("save it to a file")
        );
    }
    let client = env.client().await?;
    client.require_supported_cluster().await?;

    let progress = Progress::new(&env.printer);
    let first_day = &OnceLock::new();
    let runner = RangeRunner { client: &client, env, progress: &progress, args, range, first_day };
    let mut report = RangeReport::default();
    let ended = tokio::select! {
        ended = Box::pin(runner.run_all(&mut report)) => ended,
        // Cancel-safe: a submission is a single request, and waiting is read-only.
        _ = tokio::signal::ctrl_c() => Err(CliError::new(CliErrorKind::Interrupted, "interrupted")),
    };
    progress.clear();

    if !report.days.is_empty() {
        env.printer.show(&report)?;
        for warning in report.warning_summary() {
            env.printer.warn(&format!("warning: {}", escape_controls(&warning)));
        }
        let DayRange { param, first, last } = range;
        if let Some(next) = first.through(*last).nth(report.days.len()) {
            env.printer.warn(&format!(
                "the submitted runs go on; check `runyard ps`, and start the rest with `--days {param}={next}..{last}`"
            ));
        }
    }
    ended?;
    report.exit_outcome(&range.param)
}

struct RangeRunner<'a> {
    client: &'a Client,
    env: &'a CommandContext,
    progress: &'a Progress,
    args: &'a Args,
    range: &'a DayRange,
    first_day: &'a OnceLock<v1::SubmitRequest>,
}

impl RangeRunner<'_> {
    /// Submits the days in order, which is also the order of a concurrency group.
    async fn run_all(&self, report: &mut RangeReport) -> Result<()> {
        let parallel = usize::from(self.args.range.parallel.unwrap_or(3));
        let mut days = self.range.first.through(self.range.last);
        let mut running = FuturesUnordered::new();
        let mut shown = BTreeSet::new();
        loop {
            while running.len() < parallel
                && let Some(day) = days.next()
            {
                let outcome = Box::pin(self.submit_day(day, &mut shown)).await?;
                if let DayOutcome::Submitted(run) = &outcome {
                    running.push(self.wait_until_at_rest(day, run.name.clone()));
                }
                report.days.insert(day, outcome);
            }

            let Some(rested) = running.next().await else { break };
            let (day, run) = rested?;
            if is_finished(&run.state) {
                self.progress.print_line(&format!("{day}: {}", summary_line(&run)));
            }
            report.days.insert(day, DayOutcome::Submitted(run));
        }

        // A later day may have superseded one that waited for a person.
        for outcome in report.days.values_mut() {
            if let DayOutcome::Submitted(run) = outcome
                && !is_finished(&run.state)
            {
                **run = self.client.get_run(&run.name).await?;
            }
        }
        Ok(())
    }

    /// Submits the run of one day. Fails only if the other days would fail in the same way.
    async fn submit_day(&self, day: Day, shown: &mut BTreeSet<String>) -> Result<DayOutcome> {
        let Self { client, env, progress, args, range, first_day } = *self;
        let mut source = args.source.clone();
        source.params.push(format!("{}={day}", range.param));
        source.date_param.clone_from(&range.param);

        let submitting = async {
            let is_local = !args.without_checkout.is_set();
            let file = is_local.then(|| source.load_pipeline(env)).transpose()?;
            let file = file.as_ref();
            let response =
                Box::pin(submit(client, env, progress, file, args, &source, Some(first_day)))
                    .await?;
            announce(env, progress, file, &response, shown);
            Ok::<_, CliError>(response)
        };
        match submitting.await {
            Ok(response) => {
                let state = "queued".to_owned();
                let run = v1::Run { name: response.run, state, ..Default::default() };
                Ok(DayOutcome::Submitted(Box::new(run)))
            }
            Err(error) if is_missing_input(&error) => {
                let reason = first_line(error.message());
                progress.print_line(&format!("{day}: {}", escape_controls(reason)));
                Ok(DayOutcome::NotSubmitted(reason.to_owned()))
            }
            Err(error) => Err(error),
        }
    }

    /// Waits until the run has ended or needs a person, which must not hold up the other days.
    async fn wait_until_at_rest(&self, day: Day, name: String) -> Result<(Day, Box<v1::Run>)> {
        let mut updates = self.client.follow_state(&name);
        while let Some(update) = updates.next().await {
            if let RunUpdate::Run(run) = update?
                && (is_finished(&run.state) || run.awaits_person)
            {
                return Ok((day, run));
            }
        }
        Ok((day, Box::new(self.client.get_run(&name).await?)))
    }
}

/// Returns whether a file that the pipeline names is missing, here or at the ref. Another day may have it.
fn is_missing_input(error: &CliError) -> bool {
    // A coordinator reports it as a diagnostic, whose code is stable.
    error.cause == Some(ErrorCause::MissingFile)
        || error.message().contains(Code::MissingFile.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_has_a_parameter_and_ordered_dates() {
        let count = |text: &str| parse_range(text).map(|it| it.first.through(it.last).count());
        assert_eq!(count("day=2026-02-27..2026-03-01"), Ok(3));
        assert_eq!(count("day=2026-02-27"), Ok(1));
        for text in [
            "2026-03-01..2026-03-02",
            "=2026-03-01",
            "day=2026-03-01..",
            "day=2026-03-02..2026-03-01",
            "day=2026-03-01..2062-03-01",
        ] {
            assert!(count(text).is_err(), "{text}");
        }
    }
}
