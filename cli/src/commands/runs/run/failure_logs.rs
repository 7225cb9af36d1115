//! Fetches the last log lines of failed tasks for the run report, since they usually show the
//! cause.

use std::time::Duration;

use runyard_client::Client;
use runyard_output::{Sanitiser, code_block, escape_controls};
use runyard_proto::v1;
use runyard_text::{FAILURE_CONTEXT_LINES_MAX, FAILURE_CONTEXT_LINES_MIN, failure_lines};
use runyard_types::states::{TaskStatus, TrialStatus};

use crate::commands::runs::logs::TailFilter;

/// Number of lines shown per log.
const LINES: usize = 10;
/// Maximum number of logs shown. If there are more causes, the first few are enough to start with.
const TASKS_MAX: usize = 5;
/// Maximum bytes shown per log, however long its lines are.
const BYTES_MAX: usize = 4 << 10;
/// Timeout for fetching each log.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5);

/// The last lines of a failed task's log.
#[derive(Debug, Clone)]
pub(super) struct FailureLogTail {
    pub(super) task: String,
    heading: String,
    /// Sanitized for the terminal, with no trailing newline. Never empty.
    pub(super) text: String,
}

/// Fetches a log tail for each cause of failure that the coordinator has found. A log that cannot be
/// read is skipped, because the run's result does not depend on it.
pub(super) async fn collect(client: &Client, run: &v1::Run) -> Vec<FailureLogTail> {
    let failures = run.task_groups.iter().filter(|group| group.kind == "failure");
    let tasks: Vec<&v1::Task> =
        failures.filter_map(|group| task_with_log(run, group)).take(TASKS_MAX).collect();

    let mut tails = Vec::new();
    for task in tasks {
        let first_failure = task.first_failure.as_ref();
        let (heading, text) = match first_failure.and_then(describe_first_rank_error) {
            Some((heading, lines)) => (heading, truncate_start(&lines.join("\n"))),
            None => {
                let target = first_failure.map_or(&task.key, |first_failure| &first_failure.worker);
                (format!("last log lines of {target}"), fetch_log_tail(client, target).await)
            }
        };
        tails.extend(text.map(|text| FailureLogTail { task: task.key.clone(), heading, text }));
    }
    tails
}

/// Returns the task whose log explains a group of failures.
fn task_with_log<'a>(run: &'a v1::Run, group: &v1::TaskGroup) -> Option<&'a v1::Task> {
    let stage = run.stages.iter().find(|stage| stage.name == group.stage)?;
    let task = failed_tasks(stage).find(|it| stage.sweep.is_some() || it.key == group.target)?;
    // A deploy stage has no attempts; its log is that of the replicas it started.
    (!task.attempts.is_empty() || stage.kind == "deploy").then_some(task)
}

/// Returns a heading and the sanitized lines of the first failing rank's error, if it is known.
pub(crate) fn describe_first_rank_error(
    failure: &v1::FirstFailure,
) -> Option<(String, Vec<String>)> {
    let v1::FirstFailure { worker, node, rank, lines } = failure;
    let heading = match rank {
        Some(rank) => format!("rank {rank} on {node} failed first ({worker})"),
        None => format!("{worker} on {node} failed first"),
    };
    (!lines.is_empty()).then(|| {
        (escape_controls(&heading), lines.iter().map(|line| escape_controls(line)).collect())
    })
}

/// Returns the tasks that made a stage fail. For a failed sweep, returns only the trial or confirmation
/// run that its reason names, or else its first failed trial.
pub(super) fn failed_tasks(stage: &v1::Stage) -> impl Iterator<Item = &v1::Task> {
    // `task.trial` is the task's state as a trial of the sweep.
    let has_failed = move |task: &&v1::Task| match stage.sweep {
        Some(_) => {
            is_failed_sweep(stage)
                && (task.trial == TrialStatus::Failed || task.state == TaskStatus::Error)
        }
        None => TaskStatus::parse(&task.state).is_some_and(TaskStatus::is_failure),
    };
    let is_named =
        |task: &&v1::Task| stage.sweep.is_some() && stage.reason.contains(task.key.as_str());
    let named = stage.tasks.iter().filter(has_failed).find(is_named);

    let failed = named.into_iter().chain(stage.tasks.iter().filter(has_failed));
    failed.take(if stage.sweep.is_some() { 1 } else { usize::MAX })
}

pub(super) fn is_failed_sweep(stage: &v1::Stage) -> bool {
    stage.sweep.is_some() && TaskStatus::parse(&stage.state).is_some_and(TaskStatus::is_failure)
}

/// Returns the last lines of a worker's log under a heading, unless it is empty or unavailable.
pub(crate) async fn quote_log_tail(client: &Client, worker: &str) -> Option<String> {
    let tail = fetch_log_tail(client, worker).await?;
    let lines: String = tail.lines().map(|line| format!("\n  │ {line}")).collect();
    Some(format!("  last log lines of {}:{lines}", escape_controls(worker)))
}

async fn fetch_log_tail(client: &Client, target: &str) -> Option<String> {
    let lines = failure_lines(fetch_last_lines(client, target).await, LINES);
    let mut sanitiser = Sanitiser::default();
    let text = sanitiser.push(lines.join("\n").as_bytes()) + &sanitiser.finish();
    truncate_start(text.trim_end())
}

/// Returns the end of a log from which [`failure_lines`] chooses, or nothing if it is unavailable.
pub(crate) async fn fetch_last_lines(client: &Client, target: &str) -> Vec<String> {
    if target.is_empty() {
        return Vec::new();
    }

    // The coordinator sends whole segments, which usually hold far more lines than are asked for.
    let mut logs = client.logs(v1::LogsRequest {
        target: target.to_owned(),
        tail_lines: FAILURE_CONTEXT_LINES_MIN as u64,
        ..Default::default()
    });
    let mut tail = TailFilter::new(FAILURE_CONTEXT_LINES_MAX as u64);
    let reading = async {
        while let Ok(Some(record)) = logs.next().await {
            tail.push(record);
        }
    };
    // On timeout, show the lines that were read so far.
    let _ = tokio::time::timeout(FETCH_TIMEOUT, reading).await;

    let bytes: Vec<u8> = tail.take().iter().flat_map(|record| record.data.to_vec()).collect();
    String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect()
}

/// Truncates `text` to its last `BYTES_MAX` bytes, at a character boundary. Returns `None` if it is
/// empty.
fn truncate_start(text: &str) -> Option<String> {
    if text.len() <= BYTES_MAX {
        return (!text.is_empty()).then(|| text.to_owned());
    }

    let earliest = text.len() - BYTES_MAX;
    let start = (earliest..text.len()).find(|offset| text.is_char_boundary(*offset))?;
    Some(format!("… {}", &text[start..]))
}

impl FailureLogTail {
    /// Formats the tail for a terminal: a heading followed by indented lines.
    pub(super) fn text(&self) -> String {
        let lines: String = self.text.lines().map(|line| format!("  {line}\n")).collect();
        format!("\n{}:\n{lines}", self.heading)
    }

    /// Formats the tail as a fenced code block inside a list item. The fence is long enough that
    /// the log cannot close it.
    pub(super) fn markdown(&self) -> String {
        let block = code_block("text", &self.text);
        format!("\n\n  {}\n", block.replace('\n', "\n  "))
    }
}

#[cfg(test)]
mod tests {
    use runyard_fake_coordinator::{FakeCoordinator, FakeScript};

    use super::*;

    /// Returns a run whose only group of failures names its last task.
    fn run(states: &[&str]) -> v1::Run {
        let task = |state: &&str| v1::Task {
            key: format!("digits-1/{state}"),
            state: (*state).to_owned(),
            attempts: vec![v1::Attempt::default()],
            ..Default::default()
        };
        let stage = v1::Stage { tasks: states.iter().map(task).collect(), ..Default::default() };
        let target = stage.tasks.last().expect("a task").key.clone();
        let group = v1::TaskGroup { kind: "failure".into(), target, ..Default::default() };
        v1::Run { stages: vec![stage], task_groups: vec![group], ..Default::default() }
    }

    fn record(offset: u64, text: &str) -> Result<v1::LogRecord, tonic::Status> {
        let data = text.as_bytes().to_vec().into();
        Ok(v1::LogRecord { worker: "w".into(), offset, data, ..Default::default() })
    }

    #[tokio::test]
    async fn failed_task_log_tail_is_fetched_and_sanitised() {
        let lines: String = (1..=30).map(|n| format!("line {n}\n")).collect();
        let at = lines.len() as u64;
        let mut script = FakeScript::default();
        script.logs.push_back(vec![record(0, &lines), record(at, "\u{1b}[31mred\u{1b}[0m")]);
        let client =
            Client::from_channel(FakeCoordinator::start(script).await.channel, None, "default");
        let ends = collect(&client, &run(&["succeeded", "error", "failed"])).await;
        let [end] = ends.as_slice() else { panic!("{ends:?}") };
        assert_eq!(end.task, "digits-1/failed");
        assert_eq!(end.text.lines().count(), 10, "{end:?}");
        assert!(end.text.starts_with("line 22\n") && end.text.ends_with("\nred"), "{end:?}");
    }

    #[tokio::test]
    async fn requests_that_a_server_logs_do_not_hide_the_commands_error() {
        let requests = "server | \"POST / HTTP/1.1\" 200\n".repeat(500);
        let mut script = FakeScript::default();
        script.logs.push_back(vec![record(0, &format!("KeyError: 'age'\n{requests}"))]);
        let client =
            Client::from_channel(FakeCoordinator::start(script).await.channel, None, "default");
        assert_eq!(collect(&client, &run(&["failed"])).await[0].text, "KeyError: 'age'");
    }

    #[tokio::test]
    async fn a_deploy_stage_shows_the_log_of_its_servers() {
        let mut script = FakeScript::default();
        script.logs.push_back(vec![record(0, "no module named torch\n")]);
        let client =
            Client::from_channel(FakeCoordinator::start(script).await.channel, None, "default");
        let mut run = run(&["failed"]);
        run.stages[0].kind = "deploy".into();
        run.stages[0].tasks[0].attempts.clear();
        let ends = collect(&client, &run).await;
        assert_eq!(ends.len(), 1, "{ends:?}");
        assert_eq!(ends[0].text, "no module named torch");
    }

    #[tokio::test]
    async fn a_log_that_cannot_be_read_is_left_out() {
        let mut script = FakeScript::default();
        script.logs.push_back(vec![Err(tonic::Status::not_found("gone"))]);
        let client =
            Client::from_channel(FakeCoordinator::start(script).await.channel, None, "default");
        assert!(collect(&client, &run(&["error"])).await.is_empty());
    }

    #[test]
    fn a35_log_cannot_escape_markdown_code_fence() {
        let end = FailureLogTail {
            task: "t".into(),
            heading: String::new(),
            text: "```\n## not a heading\n````".into(),
        };
        let shown = end.markdown();
        assert!(shown.contains("\n  `````text\n") && shown.ends_with("\n  `````\n"), "{shown}");
        assert!(!shown.contains("\n## "), "every line is indented: {shown}");
    }

    #[test]
    fn overlong_failure_log_line_keeps_its_end() {
        let text = truncate_start(&"ü".repeat(BYTES_MAX)).expect("not empty");
        assert!(text.starts_with("… ü") && text.len() <= BYTES_MAX + "… ".len());
    }

    #[test]
    fn refuted_sweep_shows_its_confirmation_run_and_not_an_earlier_trial() {
        let task =
            |key: &str| v1::Task { key: key.into(), trial: "failed".into(), ..Default::default() };
        let stage = v1::Stage {
            state: "failed".into(),
            reason: "so it is not passed on; see `runyard logs 'd-1/s[12]'`".into(),
            sweep: Some(Default::default()),
            tasks: vec![task("d-1/s[1]"), task("d-1/s[12]")],
            ..Default::default()
        };
        let shown = Vec::from_iter(failed_tasks(&stage).map(|task| task.key.as_str()));
        assert_eq!(shown, ["d-1/s[12]"]);
    }
}
