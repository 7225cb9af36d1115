//! A run as it goes: its state after each change, and its log.

use std::time::Duration;

use runyard_errors::Result;
use runyard_proto::v1;
use runyard_transport::task;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tonic::Streaming;

use super::retry::RetryBackoff;
use super::{Client, is_finished};

/// What is seen of a run.
#[derive(Debug)]
pub enum RunUpdate {
    /// Its state, whole; the last one is over.
    Run(Box<v1::Run>),
    /// A record of its log.
    Log(v1::LogRecord),
    /// Why nothing of it runs, where that takes long.
    Waits(Box<v1::WhyResponse>),
}

/// How many happenings wait for a slow reader.
const QUEUE: usize = 256;
/// Changes that come together are looked at once.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(50);
/// How often to look without an event, in case one was missed.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long a run may wait for its turn before it is asked why.
const WAIT_REASON_DELAY: Duration = Duration::from_secs(3);
/// How long it is not asked again then; each time twice as long, up to the second.
const AGAIN: [Duration; 2] = [Duration::from_secs(60), Duration::from_secs(1_000)];

/// A stream of happenings; it ends when the run is over and its log complete.
#[derive(Debug)]
pub struct RunUpdateStream {
    receiver: mpsc::Receiver<Result<RunUpdate>>,
    tasks: Vec<JoinHandle<()>>,
}

impl RunUpdateStream {
    /// The next happening; `None` at the end.
    ///
    /// # Cancel safety
    /// Dropping the future loses nothing.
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
    /// Follows a run's state and log.
    pub fn follow(&self, run: &str) -> RunUpdateStream {
        let (sender, receiver) = mpsc::channel(QUEUE);
        let tasks = vec![self.spawn_state(run, sender.clone()), self.spawn_log(run, sender)];
        RunUpdateStream { receiver, tasks }
    }

    /// Follows a run's state only.
    pub fn follow_state(&self, run: &str) -> RunUpdateStream {
        let (sender, receiver) = mpsc::channel(QUEUE);
        RunUpdateStream { receiver, tasks: vec![self.spawn_state(run, sender)] }
    }

    fn spawn_state(&self, run: &str, sender: mpsc::Sender<Result<RunUpdate>>) -> JoinHandle<()> {
        let (client, run) = (self.clone(), run.to_owned());
        task::spawn("follow-state", async move {
            if let Err(error) = watch(&client, &run, &sender).await {
                // A closed channel means that nobody wants to know.
                let _ = sender.send(Err(error)).await;
            }
        })
    }

    fn spawn_log(&self, run: &str, sender: mpsc::Sender<Result<RunUpdate>>) -> JoinHandle<()> {
        let target = run.to_owned();
        let request =
            v1::LogsRequest { target, follow: true, together: true, ..Default::default() };
        let mut logs = self.logs(request);
        task::spawn("follow-log", async move {
            loop {
                let happening = match logs.next().await {
                    Ok(None) => return,
                    Ok(Some(record)) => Ok(RunUpdate::Log(record)),
                    Err(error) => Err(error),
                };
                let failed = happening.is_err();
                if sender.send(happening).await.is_err() || failed {
                    return;
                }
            }
        })
    }

    /// Events about a subject from an index on.
    pub async fn events(&self, request: v1::EventsRequest) -> Result<Streaming<v1::Event>> {
        self.read(|client| {
            let mut runs = client.runs();
            let request = v1::EventsRequest { project: client.project, ..request.clone() };
            async move { runs.events(request).await }
        })
        .await
    }
}

/// When to ask why a run waits.
#[derive(Debug, Default)]
struct WaitReasonPoll {
    at: Option<Instant>,
    pause: Duration,
}

impl WaitReasonPoll {
    /// Whether it is time for it, of a run that `waits` or does not.
    fn is_due(&mut self, waits: bool, now: Instant) -> bool {
        if !waits {
            *self = Self::default();
            return false;
        }
        if now < *self.at.get_or_insert(now + WAIT_REASON_DELAY) {
            return false;
        }
        self.pause = (self.pause * 2).clamp(AGAIN[0], AGAIN[1]);
        self.at = Some(now + self.pause);
        true
    }

    /// How long to wait for news, so as not to come too late.
    fn patience(&self, now: Instant) -> Duration {
        self.at.map_or(POLL_INTERVAL, |at| at.saturating_duration_since(now).min(POLL_INTERVAL))
    }
}

/// Whether something of a run waits for its turn, and nothing else goes on.
pub fn waits(run: &v1::Run) -> bool {
    let has = |words: &[&str]| {
        run.stages.iter().any(|s| s.tasks.iter().any(|task| words.contains(&task.state.as_str())))
    };
    has(&["queued"]) && !has(&["starting", "running", "unknown"])
}

/// Sends the run's state at first, after each event about it, and now and then.
async fn watch(client: &Client, run: &str, sender: &mpsc::Sender<Result<RunUpdate>>) -> Result<()> {
    let mut events = None;
    let mut backoff = RetryBackoff::default();
    let (mut last, mut asking) = (None, WaitReasonPoll::default());
    loop {
        let now = client.run(run).await?;
        let (over, waits) = (is_finished(&now.state), waits(&now));
        if last.as_ref() != Some(&now) {
            last = Some(now.clone());
            if sender.send(Ok(RunUpdate::Run(Box::new(now)))).await.is_err() {
                return Ok(());
            }
        }
        if over {
            return Ok(());
        }
        // Without the reason it waits all the same.
        if asking.is_due(waits, Instant::now())
            && let Ok(why) = client.why(run).await
            && sender.send(Ok(RunUpdate::Waits(Box::new(why)))).await.is_err()
        {
            return Ok(());
        }
        let Some(stream) = &mut events else {
            let (index, _) = client.list(true, 1).await?;
            let request = v1::EventsRequest {
                from_index: index + 1,
                follow: true,
                subject: run.to_owned(),
                ..Default::default()
            };
            events = Some(client.events(request).await?);
            // What happened before the stream began is seen by looking again.
            continue;
        };
        match tokio::time::timeout(asking.patience(Instant::now()), news(stream)).await {
            Err(_) => {}
            Ok(true) => {
                backoff.reset();
                tokio::time::sleep(DEBOUNCE_DELAY).await;
            }
            // Cut (as a slow reader, by a lost coordinator, behind the floor): begin anew at the present.
            Ok(false) => {
                events = None;
                backoff.sleep(None).await;
            }
        }
    }
}

/// Waits for an event; false when the stream has ended. Bookmarks only tell the number reached.
async fn news(stream: &mut Streaming<v1::Event>) -> bool {
    while let Ok(Some(event)) = stream.message().await {
        if !event.bookmark {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_that_waits_is_asked_why_soon_and_then_seldom() {
        let begun = Instant::now();
        let mut asking = WaitReasonPoll::default();
        let asked: Vec<u64> = (0..4_000)
            .filter(|second| asking.is_due(true, begun + Duration::from_secs(*second)))
            .collect();
        assert_eq!(asked, [3, 63, 183, 423, 903, 1_863, 2_863, 3_863]);
        assert!(!asking.is_due(false, begun));
        assert!(!asking.is_due(true, begun), "it begins anew");
        assert_eq!(asking.patience(begun), WAIT_REASON_DELAY);
    }
}
