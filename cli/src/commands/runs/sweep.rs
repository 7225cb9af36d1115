//! `runyard sweep`: shows, extends and stops hyperparameter sweeps.

mod view;

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{count, describe_sweep_progress, escape_controls, json_of};
pub(crate) use view::SweepView;

use crate::commands::stdin;

/// The number of trials that a table shows by default.
const TRIALS_SHOWN: usize = 10;
const HOUR_MS: f64 = 3_600_000.0;

/// Arguments of `runyard sweep`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: SweepCommand,
}

#[derive(Debug, clap::Subcommand)]
enum SweepCommand {
    /// Show a sweep's trials by score, its best so far over time, and which parameters matter
    Show(ShowArgs),
    /// Give a sweep more trials or more GPU time
    ///
    /// A finished sweep is reopened, unless a later stage has used its result. Then start a new run
    /// with `start-with:`.
    Extend(ExtendArgs),
    /// End a sweep's search; the run continues with the best trial
    ///
    /// No further trial starts, and the running ones finish. To stop the whole run instead, use
    /// `runyard cancel`.
    Stop(StopArgs),
}

#[derive(Debug, clap::Args)]
struct ShowArgs {
    /// Run, with the stage if it has several sweeps
    #[arg(value_name = "RUN[/STAGE]")]
    target: String,
    /// Show only the N best trials [default: 10 in a table or Markdown, otherwise all]
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<usize>,
    /// Show all trials
    #[arg(short, long, conflicts_with = "limit")]
    all: bool,
}

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("more").required(true).multiple(true)))]
struct ExtendArgs {
    /// Run, with the stage if it has several sweeps
    #[arg(value_name = "RUN[/STAGE]")]
    target: String,
    /// Add this many trials
    #[arg(long, value_name = "N", group = "more",
          value_parser = clap::value_parser!(u32).range(1..))]
    trials: Option<u32>,
    /// Add this many GPU-hours to the budget
    #[arg(long = "gpu-hours", value_name = "HOURS", group = "more", value_parser = hours_in_ms)]
    gpu_ms: Option<u64>,
}

#[derive(Debug, clap::Args)]
struct StopArgs {
    /// Run, with the stage if it has several sweeps
    #[arg(value_name = "RUN[/STAGE]")]
    target: String,
    /// Cancel the running trials, and do not confirm the best one
    #[arg(long)]
    now: bool,
}

fn hours_in_ms(text: &str) -> Result<u64, String> {
    match text.parse::<f64>() {
        Ok(hours) if hours > 0.0 && hours <= 1e9 => Ok((hours * HOUR_MS).ceil() as u64),
        _ => Err("expected a positive number of hours, such as 10 or 0.5".to_owned()),
    }
}

/// Runs a `runyard sweep` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        SweepCommand::Show(args) => show(args, env).await?,
        SweepCommand::Extend(args) => extend(args, env).await?,
        SweepCommand::Stop(args) => stop(args, env).await?,
    }
    Ok(ExitOutcome::OK)
}

async fn show(args: ShowArgs, env: &CommandContext) -> Result<()> {
    let client = env.read_only_client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.target)?).await?;
    let sweep = client.get_sweep(&target).await?;

    let limit =
        if args.all { None } else { args.limit.or(env.printer.default_limit(TRIALS_SHOWN)) };

    let has_failures = sweep.progress.as_ref().is_some_and(|progress| progress.failed > 0);
    let name = escape_controls(&sweep.name);
    env.printer.show(&SweepView::new(sweep, limit))?;
    if has_failures && !env.printer.is_machine_readable() {
        env.printer.suggest_command(&format!("runyard logs {name} --failed"));
    }
    Ok(())
}

async fn extend(args: ExtendArgs, env: &CommandContext) -> Result<()> {
    let client = env.client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.target)?).await?;
    let (trials, gpu_ms) = (args.trials.unwrap_or(0), args.gpu_ms.unwrap_or(0));
    let response = client.extend_sweep(&target, trials, gpu_ms).await?;
    env.printer.show_if_structured(&json_of("ExtendSweepResponse", &response)?)?;

    let name = escape_controls(&response.sweep);
    let progress = response.progress.unwrap_or_default();
    let summary = describe_sweep_progress(&progress);
    let budget = progress.gpu_ms_budget.map(|ms| format!("; budget {}", view::gpu_hours(ms)));
    let budget = budget.unwrap_or_default();
    env.printer.note(&format!("extended {name}: {summary}{budget}"));
    env.printer.suggest_command(&format!("runyard sweep show {name}"));
    Ok(())
}

async fn stop(args: StopArgs, env: &CommandContext) -> Result<()> {
    let client = env.client().await?;
    let target = client.resolve_target(&stdin::expand_dash(&args.target)?).await?;
    let response = client.stop_sweep(&target, args.now).await?;
    env.printer.show_if_structured(&json_of("StopSweepResponse", &response)?)?;

    let name = escape_controls(&response.sweep);
    let progress = response.progress.unwrap_or_default();
    env.printer.note(&format!("stopped {name}: {}", describe_sweep_progress(&progress)));
    if progress.running > 0 && !args.now {
        let running = count(progress.running.into(), "running trial");
        env.printer.note(&format!("{running} will finish first; add --now to cancel instead"));
    }
    env.printer.suggest_command(&format!("runyard sweep show {name}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpu_hours_are_positive_and_finite() {
        assert_eq!(hours_in_ms("0.5"), Ok(1_800_000));
        assert_eq!(hours_in_ms("1e-12"), Ok(1));
        for text in ["0", "-1", "NaN", "inf", "1e30", "2h", ""] {
            assert!(hours_in_ms(text).is_err(), "{text}");
        }
    }
}
