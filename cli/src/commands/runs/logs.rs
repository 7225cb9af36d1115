//! `runyard logs`: prints or follows the output of stages.

mod lines;
mod tail;

pub(crate) use lines::LogFormatter;
pub(crate) use tail::TailFilter;

use std::io::IsTerminal as _;

use runyard_client::{Client, CommandContext, RunTarget, RunUpdate, is_finished, is_run_waiting};
use runyard_errors::{CliError, CliErrorKind, ExitOutcome, Result};
use runyard_output::{StreamingList, Tone, escape_controls, glyph, json_of};
use runyard_proto::v1;
use runyard_types::DurationMs;
use runyard_types::states::TaskStatus;

use crate::commands::stdin;

/// Arguments of `runyard logs`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run, stage, task or attempt; with --system, also a node
    #[arg(value_name = "NAME")]
    target: String,
    /// Show the last lines of the agent's own log, on the node that runs or ran NAME
    #[arg(long, conflicts_with_all = ["failed", "previous", "timestamps"])]
    system: bool,
    /// Follow the log. This is the default for runs; a deployment's replica never finishes, so it
    /// is followed only with this flag
    #[arg(short, long, overrides_with = "no_follow")]
    follow: bool,
    /// Print the log so far and exit
    #[arg(long, overrides_with = "follow")]
    no_follow: bool,
    /// Start this many lines before the end of each worker's log
    #[arg(
        long,
        short_alias = 'n',
        value_name = "LINES",
        default_value_t = 0,
        hide_default_value = true
    )]
    tail: u64,
    /// Show only output since this time: a duration ago (10m) or a timestamp (2026-01-31T12:00:00Z)
    #[arg(long, value_name = "WHEN")]
    since: Option<String>,
    /// Show only tasks that did not succeed; a sweep's failed trials are left out if another stage
    /// failed
    #[arg(long)]
    failed: bool,
    /// Show only this attempt
    #[arg(long, value_name = "N", conflicts_with = "previous")]
    attempt: Option<u32>,
    /// Show the attempt before the latest one
    #[arg(long)]
    previous: bool,
    /// Show only the gang worker with this rank
    #[arg(long, value_name = "RANK")]
    worker: Option<u32>,
    /// Print a timestamp on each line
    #[arg(short, long)]
    timestamps: bool,
    /// Show only lines that contain this text
    #[arg(long, value_name = "TEXT")]
    grep: Option<String>,
}

/// Number of past lines that `attach` shows.
const ATTACH_TAIL_LINES: u64 = 10;

impl Args {
    /// Returns the arguments that show a target's last lines and then follow its output.
    pub(crate) fn for_attach(target: String, worker: Option<u32>) -> Self {
        Self {
            target,
            system: false,
            follow: true,
            no_follow: false,
            tail: ATTACH_TAIL_LINES,
            since: None,
            failed: false,
            attempt: None,
            previous: false,
            worker,
            timestamps: false,
            grep: None,
        }
    }
}

/// Runs `runyard logs`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    // With an explicit `--follow`, wait for a leader rather than fall back to a stale read.
    let client = if args.follow { env.client().await? } else { env.read_only_client().await? };
    let name = stdin::expand_dash(&args.target)?;
    // Neither a deployment's replica nor a node belongs to a run.
    let target = match name.split_once('@') {
        _ if args.system => None,
        Some((deployment, _)) if !deployment.is_empty() => None,
        _ => Some(client.resolve_target(&name).await?),
    };

    // In the request, 0 stands for a filter that is not set.
    let attempt = match (&target, args.previous) {
        (Some(target), true) => previous_attempt(&client, target).await?,
        (None, true) => {
            return Err(CliError::usage("--previous applies only to the tasks of a run"));
        }
        (_, false) => args.attempt.unwrap_or(0),
    };
    let since_ms = match &args.since {
        Some(text) => parse_past_time("--since", text, env.printer.render_options().now_ms)?,
        None => 0,
    };

    // Follow by default only for runs, whose logs end. A replica's log never does.
    let follow = args.follow || (!args.no_follow && target.is_some());
    let request = v1::LogsRequest {
        target: target.as_ref().map_or_else(|| name.clone(), RunTarget::key),
        follow,
        tail_lines: args.tail,
        since_ms,
        failed: args.failed,
        attempt,
        worker: args.worker,
        system: args.system,
        // Interleave the records of concurrent workers.
        together: true,
        ..Default::default()
    };

    let mut formatter = LogFormatter::new(&env.printer)
        .timestamps(args.timestamps)
        .only_lines_containing(args.grep.clone());
    let mut waiting_run = None;
    if let Some(target) = &target {
        let run = client.get_run(&target.run).await?;
        check_target_has_log(&run, target)?;
        if let Some(note) = cached_note(&run, target) {
            env.printer.note(&note);
        }
        if follow
            && !args.follow
            && !std::io::stdout().is_terminal()
            && let Some(note) = following_note(&run, target)
        {
            env.printer.note(&note);
        }
        waiting_run = (follow && is_run_waiting(&run)).then(|| target.run.clone());
        let is_target = |stage: &&v1::Stage| Some(stage.name.as_str()) == target.stage();
        if let Some(stage) = run.stages.iter().find(is_target)
            && follow
            && stage.state == TaskStatus::Waiting
            && !stage.needs.is_empty()
        {
            let (name, needs) =
                (escape_controls(&stage.name), escape_controls(&stage.needs.join(", ")));
            env.printer.note(&format!("{} {name} is waiting for {needs}", glyph(&stage.state)));
        }
        // Settle the prefixes before the first line, so that all lines have the same layout.
        formatter.fit_prefixes_to(&run, Some(target));
    }

    let mut items = env.printer.streaming_list();
    let exit = tokio::select! {
        printed = print(&client, env, request, formatter, &mut items) => {
            printed?;
            ExitOutcome::OK
        }
        never = print_wait_reasons(&client, env, waiting_run) => match never {},
        // Cancel-safe: reading logs changes nothing.
        _ = tokio::signal::ctrl_c() => ExitOutcome::of(CliErrorKind::Interrupted),
    };
    env.printer.write_stdout(items.closing_text().as_bytes())?;
    Ok(exit)
}

/// Says that the log is followed, unless `target` has ended. A reader such as `tail` prints nothing
/// until the end, so the command would seem to hang.
fn following_note(run: &v1::Run, target: &RunTarget) -> Option<String> {
    let tasks = run.stages.iter().flat_map(|stage| &stage.tasks);
    let mut tasks = tasks.filter(|task| target.overlaps_task(&task.key)).peekable();
    let has_ended =
        is_finished(&run.state) || tasks.peek().is_some() && tasks.all(|task| task.ended_ms > 0);

    let name = escape_controls(&target.key());
    (!has_ended)
        .then(|| format!("following {name} until it ends; `--no-follow` prints the log so far"))
}

/// Explains an empty log, if all tasks of `target` that run a process were restored from the cache.
fn cached_note(run: &v1::Run, target: &RunTarget) -> Option<String> {
    let stages = run.stages.iter().filter(|stage| stage.kind != "gate");
    let mut tasks =
        stages.flat_map(|stage| &stage.tasks).filter(|task| target.overlaps_task(&task.key));
    let first = tasks.next().filter(|task| task.cached && task.attempts.is_empty())?;

    tasks.all(|task| task.cached).then(|| {
        escape_controls(&format!(
            "{} has no log, because it was restored from the cache: {}",
            target.key(),
            first.cache_reason
        ))
    })
}

/// Fails if the target is a gate, which runs no process and so has no log. The hint points to
/// `gate show`.
fn check_target_has_log(run: &v1::Run, target: &RunTarget) -> Result<()> {
    let is_gate =
        |stage: &v1::Stage| Some(stage.name.as_str()) == target.stage() && stage.kind == "gate";
    if run.stages.iter().any(is_gate) {
        Err(CliError::not_found(format!("{} is a gate and has no log", target.key()))
            .help(format!("`runyard gate show {}` shows its decision", target.key())))
    } else {
        Ok(())
    }
}

/// Prints why a run is waiting, until one of its tasks starts or it ends. Never returns.
async fn print_wait_reasons(
    client: &Client,
    env: &CommandContext,
    waiting_run: Option<String>,
) -> std::convert::Infallible {
    if let Some(run) = waiting_run {
        let mut updates = client.follow_state(&run);
        let mut last_line = String::new();
        while let Some(Ok(update)) = updates.next().await {
            match update {
                RunUpdate::WaitReason(explanation) => {
                    let (stage, reason) = runyard_output::describe_wait(&explanation);
                    let line = format!("{} {stage}: {reason}", Tone::Waiting.glyph());
                    if line != last_line {
                        env.printer.note(&line);
                        last_line = line;
                    }
                }
                RunUpdate::Run(run) if !is_run_waiting(&run) => break,
                RunUpdate::Run(_) | RunUpdate::Log(_) => {}
            }
        }
    }
    std::future::pending().await
}

/// Timeout for the first log record while collecting lines for `--tail`.
const FIRST_RECORD_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3600);
/// A pause of this length in the stream marks the end of the log's backlog.
const IDLE_TIMEOUT: std::time::Duration = std::time::Duration::from_millis(300);

async fn print(
    client: &Client,
    env: &CommandContext,
    request: v1::LogsRequest,
    mut formatter: LogFormatter,
    items: &mut StreamingList,
) -> Result<()> {
    // With `--system`, lines get a node prefix unless they come from the node that was named.
    let node = request.system.then(|| request.target.clone());
    let mut backlog = (request.tail_lines > 0).then(|| tail::TailFilter::new(request.tail_lines));
    let mut logs = client.logs(request);

    loop {
        let next = match &mut backlog {
            None => logs.next().await,
            // Before the first record, a slow response cannot be distinguished from an empty log.
            Some(tail) => {
                match tokio::time::timeout(
                    if tail.is_empty() { FIRST_RECORD_TIMEOUT } else { IDLE_TIMEOUT },
                    logs.next(),
                )
                .await
                {
                    Ok(Ok(Some(record))) => {
                        tail.push(record);
                        continue;
                    }
                    // Caught up with the live log, or reached its end.
                    result => {
                        for record in tail.take() {
                            print_record(env, &mut formatter, items, &record, node.as_deref())?;
                        }
                        backlog = None;
                        match result {
                            Ok(end) => end,
                            Err(_) => continue,
                        }
                    }
                }
            }
        };
        match next? {
            Some(record) => print_record(env, &mut formatter, items, &record, node.as_deref())?,
            None => return env.printer.write_stdout(&formatter.finish()),
        }
    }
}

fn print_record(
    env: &CommandContext,
    formatter: &mut LogFormatter,
    items: &mut StreamingList,
    record: &v1::LogRecord,
    node: Option<&str>,
) -> Result<()> {
    if node.is_some_and(|node| node != record.worker) {
        formatter.always_prefix();
    }
    if items.is_structured() {
        env.printer.write_stdout(items.format_item(&json_of("LogRecord", record)?)?.as_bytes())
    } else {
        env.printer.write_stdout(&formatter.push(record))
    }
}

/// Returns the number of the attempt before the latest one.
async fn previous_attempt(client: &Client, target: &RunTarget) -> Result<u32> {
    let run = client.get_run(&target.run).await?;
    let attempts = run
        .stages
        .iter()
        .flat_map(|stage| &stage.tasks)
        .filter(|task| target.overlaps_task(&task.key))
        .map(|task| task.attempts.len())
        .max()
        .unwrap_or(0);
    match u32::try_from(attempts) {
        Ok(attempts) if attempts > 1 => Ok(attempts - 1),
        _ => Err(CliError::not_found(format!("{} has no previous attempt", target.key()))),
    }
}

/// Parses the value of `flag`, a duration ago (`10m`) or a timestamp, into milliseconds since the
/// Unix epoch. Never returns 0, which means "not set" in requests.
pub(crate) fn parse_past_time(flag: &str, text: &str, now_ms: u64) -> Result<u64> {
    if let Ok(ago) = DurationMs::parse(text) {
        return Ok(now_ms.saturating_sub(ago.get()).max(1));
    }

    let time = humantime::parse_rfc3339_weak(text).map_err(|error| {
        CliError::usage(format!("invalid time `{text}` for {flag}"))
            .because(error)
            .help("use a duration (10m) or a UTC timestamp (2026-01-31T12:00:00Z)")
    })?;
    let since_epoch = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Ok(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_of_gate_stage_suggest_gate_show() {
        let stage = |name: &str, kind: &str| v1::Stage {
            name: name.into(),
            kind: kind.into(),
            ..Default::default()
        };
        let stages = vec![stage("train", "task"), stage("gate", "gate")];
        let run = v1::Run { stages, ..Default::default() };
        let of = |rest: &str| {
            check_target_has_log(&run, &RunTarget { run: "d-1".into(), subpath: rest.into() })
        };
        assert!(of("").is_ok() && of("train").is_ok());
        let refused = of("gate").expect_err("it writes nothing").render();
        assert!(refused.contains("runyard gate show d-1/gate"), "{refused}");
    }

    #[test]
    fn following_is_announced_only_while_the_target_is_active() {
        let task =
            |key: &str, ended_ms| v1::Task { key: key.into(), ended_ms, ..Default::default() };
        let tasks = vec![task("d-1/a", 1), task("d-1/b", 0)];
        let stages = vec![v1::Stage { tasks, ..Default::default() }];
        let note = |state: &str, subpath: &str| {
            let run = v1::Run { state: state.into(), stages: stages.clone(), ..Default::default() };
            following_note(&run, &RunTarget { run: "d-1".into(), subpath: subpath.into() })
        };

        assert!(note("running", "").is_some_and(|text| text.contains("--no-follow")));
        assert!(note("running", "b").is_some());
        assert_eq!((note("running", "a"), note("failed", "")), (None, None));
    }

    #[test]
    fn empty_log_of_a_cached_task_is_explained() {
        let task = |key: &str, cached| v1::Task {
            key: key.into(),
            cached,
            cache_reason: "same as d-1/a".into(),
            ..Default::default()
        };
        let tasks = vec![task("d-2/a", true), task("d-2/b", false)];
        let run = v1::Run {
            stages: vec![v1::Stage { tasks, ..Default::default() }],
            ..Default::default()
        };
        let note = |subpath: &str| {
            cached_note(&run, &RunTarget { run: "d-2".into(), subpath: subpath.into() })
        };

        assert!(note("a").is_some_and(|text| text.ends_with("the cache: same as d-1/a")));
        assert_eq!((note("b"), note("")), (None, None));
    }

    #[test]
    fn since_takes_durations_and_instants() {
        let since = |text, now_ms| parse_past_time("--since", text, now_ms);
        assert_eq!(since("10m", 1_000_000).expect("parses"), 400_000);
        assert_eq!(since("1h", 1_000).expect("parses"), 1, "never zero, which means all");
        assert_eq!(since("1970-01-01T00:00:02Z", 9).expect("parses"), 2_000);
        assert_eq!(since("yesterday", 9).expect_err("is refused").kind, CliErrorKind::Usage);
    }
}
