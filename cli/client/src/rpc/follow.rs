//! Follows a run: streams its state after each change, and its log.

use std::time::Duration;

use runyard_errors::Result;
use runyard_proto::v1;
use runyard_transport::retry::Backoff;
use runyard_transport::task;
use runyard_types::states::{ApprovalState, TaskStatus};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::Streaming;

use super::retry::retry_pause;
use super::{Client, is_finished};

/// One update about a followed run.
#[derive(Debug)]
pub enum RunUpdate {
    /// The run's complete state. The last such update has a terminal state.
    Run(Box<v1::Run>),
    /// A record of the run's log.
    Log(v1::LogRecord),
    /// Why none of the run's tasks is running. Sent only after a long wait.
    WaitReason(Box<v1::WhyResponse>),
}

/// Number of updates buffered for a slow reader before backpressure applies.
const QUEUE_CAPACITY: usize = 256;
/// Delay after an event, so that a burst of changes causes a single fetch.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(50);
/// A fetch returns every task, so a large run's delay is this much for each, up to `DEBOUNCE_DELAY_MAX`.
const DEBOUNCE_DELAY_PER_TASK: Duration = Duration::from_millis(2);
const DEBOUNCE_DELAY_MAX: Duration = Duration::from_secs(2);
/// How often to fetch the state without an event, in case one was missed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a run may be queued before the client asks why.
const WAIT_REASON_DELAY: Duration = Duration::from_secs(3);
/// The intervals between `Why` requests.
const WAIT_REASON_BACKOFF: Backoff =
    Backoff::new(Duration::from_secs(60), Duration::from_secs(1_000));

/// A stream of run updates. It ends when the run has finished and its log is complete.
#[derive(Debug)]
pub struct RunUpdateStream {
    receiver: mpsc::Receiver<Result<RunUpdate>>,
    tasks: Vec<JoinHandle<()>>,
}

impl RunUpdateStream {
    /// Returns the next update, or `None` at the end.
    ///
    /// # Cancel safety
    /// Dropping the future loses no update.
    pub async fn next(&mut self) -> Option<Result<RunUpdate>> {
        self.receiver.recv().await
    }
}

impl Drop for RunUpdateStream {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl Client {
    /// Follows a run's state and log. The logs of trials are left out, because a sweep has many.
    pub fn follow(&self, run: &str) -> RunUpdateStream {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        let tasks = vec![
            self.spawn_state_follower(run, sender.clone()),
            self.spawn_log_follower(run, sender),
        ];
        RunUpdateStream { receiver, tasks }
    }

    /// Follows a run's state only.
    pub fn follow_state(&self, run: &str) -> RunUpdateStream {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        RunUpdateStream { receiver, tasks: vec![self.spawn_state_follower(run, sender)] }
    }

    fn spawn_state_follower(
        &self,
        run: &str,
        sender: mpsc::Sender<Result<RunUpdate>>,
    ) -> JoinHandle<()> {
        let (client, run) = (self.clone(), run.to_owned());
        task::spawn("follow-state", async move {
            if let Err(error) = watch(&client, &run, &sender).await {
                // The send fails only if the receiver was dropped.
                let _ = sender.send(Err(error)).await;
            }
        })
    }

    fn spawn_log_follower(
        &self,
        run: &str,
        sender: mpsc::Sender<Result<RunUpdate>>,
    ) -> JoinHandle<()> {
        let mut logs = self.logs(v1::LogsRequest {
            target: run.to_owned(),
            follow: true,
            // Interleave the logs of all workers as they arrive.
            together: true,
            without_trials: true,
            ..Default::default()
        });

        task::spawn("follow-log", async move {
            loop {
                let update = match logs.next().await {
                    Ok(None) => return,
                    Ok(Some(record)) => Ok(RunUpdate::Log(record)),
                    Err(error) => Err(error),
                };
                let is_error = update.is_err();
                if sender.send(update).await.is_err() || is_error {
                    return;
                }
            }
        })
    }

    /// Streams the events about a subject, starting at a Raft log index.
    pub async fn events(&self, request: v1::EventsRequest) -> Result<Streaming<v1::Event>> {
        self.read(|client| {
            let mut runs = client.runs();
            let request = v1::EventsRequest { project: client.project, ..request.clone() };
            async move { runs.events(request).await }
        })
        .await
    }
}

/// Schedules the requests that ask why a run is waiting.
#[derive(Debug, Default)]
struct WaitReasonPoll {
    due_at: Option<Instant>,
    requests_sent: u32,
}

impl WaitReasonPoll {
    /// Returns whether a `Why` request is due. Resets the schedule if `is_waiting` is false.
    fn is_due(&mut self, is_waiting: bool, now: Instant) -> bool {
        if !is_waiting {
            *self = Self::default();
            return false;
        }
        if now < *self.due_at.get_or_insert(now + WAIT_REASON_DELAY) {
            return false;
        }

        self.due_at = Some(now + WAIT_REASON_BACKOFF.delay_without_jitter(self.requests_sent));
        self.requests_sent += 1;
        true
    }

    /// Returns how long to wait for an event without missing the next poll or `Why` request.
    fn event_timeout(&self, now: Instant) -> Duration {
        self.due_at.map_or(POLL_INTERVAL, |due_at| {
            due_at.saturating_duration_since(now).min(POLL_INTERVAL)
        })
    }
}

/// Returns whether a run has no active task, but a task in the queue or in the lookup of its inputs.
pub fn is_run_waiting(run: &v1::Run) -> bool {
    let tasks = run.stages.iter().flat_map(|stage| &stage.tasks);
    let mut states = tasks.filter_map(|task| TaskStatus::parse(&task.state));
    // A run that waits for a person or for another run says so itself.
    let awaits_approval = |stage: &v1::Stage| {
        stage.approval.as_ref().is_some_and(|approval| approval.state == ApprovalState::Waiting)
    };
    let is_free = run.waiting_for.is_empty() && !run.stages.iter().any(awaits_approval);
    let is_due = |state| state == TaskStatus::Queued || is_free && state == TaskStatus::Waiting;
    states.clone().any(is_due) && !states.any(TaskStatus::is_active)
}

/// Fetches the run's state initially, after each event about it and periodically, and sends it when
/// it has changed.
async fn watch(client: &Client, run: &str, sender: &mpsc::Sender<Result<RunUpdate>>) -> Result<()> {
    let mut events = None;
    let mut stream_failures = 0;
    let mut last_sent = None;
    let mut wait_reason_poll = WaitReasonPoll::default();

    loop {
        let current = client.get_run(run).await?;
        let has_finished = is_finished(&current.state);
        let is_waiting = is_run_waiting(&current);
        let debounce = debounce_delay(current.stages.iter().map(|stage| stage.tasks.len()).sum());
        if last_sent.as_ref() != Some(&current) {
            last_sent = Some(current.clone());
            if sender.send(Ok(RunUpdate::Run(Box::new(current)))).await.is_err() {
                return Ok(());
            }
        }
        if has_finished {
            return Ok(());
        }

        // The reason is optional, so a failed request is ignored.
        if wait_reason_poll.is_due(is_waiting, Instant::now())
            && let Ok(reason) = client.why(run).await
            && sender.send(Ok(RunUpdate::WaitReason(Box::new(reason)))).await.is_err()
        {
            return Ok(());
        }

        let Some(stream) = &mut events else {
            // Only the list's Raft index is needed: the subscription starts after it.
            let (index, _) = client.list_runs(/* include_finished */ true, /* limit */ 1).await?;
            let request = v1::EventsRequest {
                from_index: index + 1,
                follow: true,
                subject: run.to_owned(),
                ..Default::default()
            };
            events = Some(client.events(request).await?);
            // Fetch again to catch changes made before the stream started.
            continue;
        };

        match tokio::time::timeout(
            wait_reason_poll.event_timeout(Instant::now()),
            next_event(stream),
        )
        .await
        {
            Err(_timed_out) => {}
            Ok(Some(event)) => {
                stream_failures = 0;
                // The next fetch covers these events too. The run's end is fetched at once.
                let _ = tokio::time::timeout(debounce, skip_until_run_ends(event, stream)).await;
            }
            // The stream ended: the reader was too slow, the coordinator was lost, or the events
            // were compacted. Resubscribe at the current index.
            Ok(None) => {
                events = None;
                retry_pause(stream_failures, /* last_error */ None).await;
                stream_failures += 1;
            }
        }
    }
}

fn debounce_delay(task_count: usize) -> Duration {
    let delay = DEBOUNCE_DELAY_PER_TASK * u32::try_from(task_count).unwrap_or(u32::MAX);
    delay.clamp(DEBOUNCE_DELAY, DEBOUNCE_DELAY_MAX)
}

/// Discards `event` and those after it, until the run or the stream ends.
async fn skip_until_run_ends(mut event: v1::Event, stream: &mut Streaming<v1::Event>) {
    while event.kind != "run.finished"
        && let Some(next) = next_event(stream).await
    {
        event = next;
    }
}

/// Waits for an event, and returns `None` if the stream ends. Skips bookmarks, which only report the
/// current index.
async fn next_event(stream: &mut Streaming<v1::Event>) -> Option<v1::Event> {
    while let Ok(Some(event)) = stream.message().await {
        if !event.bookmark {
            return Some(event);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn larger_runs_are_fetched_less_often() {
        let delays = [0, 25, 250, usize::MAX].map(|tasks| debounce_delay(tasks).as_millis());
        assert_eq!(delays, [50, 50, 500, 2_000]);
    }

    #[test]
    fn run_waits_for_a_lookup_unless_it_says_what_it_waits_for() {
        let task = v1::Task { state: "waiting".into(), ..Default::default() };
        let stages = vec![v1::Stage { tasks: vec![task], ..Default::default() }];
        let run = v1::Run { stages, ..Default::default() };
        assert!(is_run_waiting(&run));
        assert!(!is_run_waiting(&v1::Run { waiting_for: "t-1".into(), ..run }));
    }

    #[test]
    fn wait_reason_polling_backs_off() {
        let begun = Instant::now();
        let mut wait_reason_poll = WaitReasonPoll::default();
        let asked: Vec<u64> = (0..4_000)
            .filter(|second| wait_reason_poll.is_due(true, begun + Duration::from_secs(*second)))
            .collect();
        assert_eq!(asked, [3, 63, 183, 423, 903, 1_863, 2_863, 3_863]);
        assert!(!wait_reason_poll.is_due(false, begun));
        assert!(!wait_reason_poll.is_due(true, begun), "it begins anew");
        assert_eq!(wait_reason_poll.event_timeout(begun), WAIT_REASON_DELAY);
    }
}
