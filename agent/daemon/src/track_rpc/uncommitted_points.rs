//! Keeps a worker's requests whose metric points the leader holds only in memory, and sends them
//! again to the next leader. The leader keeps a repeated point once.
//!
//! Each response names the leader's *buffer*, and the number of its last commit.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use runyard_proto::agent::{TrackRequestHead, TrackResponseHead};
use runyard_transport::retry;
use tonic::Status;

use super::RETRY_BACKOFF;

/// Above this size, the next request asks the leader to commit before it answers.
const COMMIT_ABOVE_BYTES: usize = 4 << 20;
/// Above this size the oldest requests are forgotten, so that a stage outlasts an outage of the
/// blob store.
const BYTES_MAX: usize = 8 << 20;
/// The memory of a kept request besides its body.
const OVERHEAD_BYTES: usize = 300;
/// How often a worker's end asks a leader that answers, but cannot commit.
const FINAL_COMMIT_TRIES: usize = 3;

type Answer = Result<(TrackResponseHead, Bytes), Status>;

/// The acknowledged requests of one worker that are not known to be committed.
#[derive(Debug, Default)]
pub(crate) struct UncommittedPoints {
    log: Mutex<RequestLog>,
    /// Held while lost requests are sent again, so that later requests wait for them.
    resending: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct RequestLog {
    /// Oldest first.
    requests: VecDeque<BufferedRequest>,
    bytes: usize,
    next_id: u64,
    /// Whether the leader failed to commit when it was last asked. Asking again would slow the stage.
    has_commit_failed: bool,
}

#[derive(Debug, Clone)]
struct BufferedRequest {
    id: u64,
    head: TrackRequestHead,
    body: Bytes,
    buffer_id: u64,
    /// The number of the commit that makes its points durable.
    commit: u64,
}

impl RequestLog {
    /// Takes in the `response` to a request that the leader has executed.
    fn record(&mut self, head: &TrackRequestHead, body: &Bytes, response: &TrackResponseHead) {
        let is_committed = |request: &BufferedRequest| {
            request.buffer_id == response.buffer_id && request.commit <= response.last_commit
        };
        if self.requests.front().is_some_and(is_committed) {
            self.has_commit_failed = false;
            self.remove(is_committed);
        } else if head.commits_points {
            self.has_commit_failed = true;
        }

        if response.awaited_commit > response.last_commit {
            self.next_id += 1;
            self.bytes += body.len() + OVERHEAD_BYTES;
            self.requests.push_back(BufferedRequest {
                id: self.next_id,
                head: TrackRequestHead { buffer_id: 0, commits_points: false, ..head.clone() },
                body: body.clone(),
                buffer_id: response.buffer_id,
                commit: response.awaited_commit,
            });
        }
        while self.bytes > BYTES_MAX
            && let Some(oldest) = self.requests.pop_front()
        {
            self.bytes -= oldest.body.len() + OVERHEAD_BYTES;
        }
    }

    fn remove(&mut self, is_removed: impl Fn(&BufferedRequest) -> bool) {
        self.requests.retain(|request| !is_removed(request));
        self.bytes = self.requests.iter().map(|request| request.body.len() + OVERHEAD_BYTES).sum();
    }
}

impl UncommittedPoints {
    pub(crate) fn is_empty(&self) -> bool {
        self.log().requests.is_empty()
    }

    /// Makes one request through `send`. If the leader no longer has the buffered points, they are
    /// sent again first.
    pub(crate) async fn call<F: Future<Output = Answer>>(
        &self,
        head: &TrackRequestHead,
        body: &Bytes,
        send: &impl Fn(TrackRequestHead, Bytes) -> F,
    ) -> Answer {
        loop {
            let head = {
                let log = self.log();
                let is_large = log.bytes > COMMIT_ABOVE_BYTES && !log.has_commit_failed;
                TrackRequestHead {
                    buffer_id: log.requests.front().map_or(0, |oldest| oldest.buffer_id),
                    commits_points: head.commits_points || is_large,
                    ..head.clone()
                }
            };
            let (response, content) = send(head.clone(), body.clone()).await?;

            let is_buffer_lost = head.buffer_id != 0 && head.buffer_id != response.buffer_id;
            if is_buffer_lost {
                self.resend(head.buffer_id, send).await?;
            }
            // A response without a buffer, such as a refusal, is final.
            if !is_buffer_lost || response.buffer_id == 0 {
                self.log().record(&head, body, &response);
                return Ok((response, content));
            }
        }
    }

    /// Sends the requests of the buffer `lost_id` again, in their order.
    async fn resend<F: Future<Output = Answer>>(
        &self,
        lost_id: u64,
        send: &impl Fn(TrackRequestHead, Bytes) -> F,
    ) -> Result<(), Status> {
        let _resending = self.resending.lock().await;
        let mut lost = self.log().requests.clone();
        lost.retain(|request| request.buffer_id == lost_id);

        for BufferedRequest { id, head, body, .. } in lost {
            // If the points are refused now, as for a deleted run, they are dropped.
            let (response, _) = send(head.clone(), body.clone()).await?;
            let mut log = self.log();
            if let Some(index) = log.requests.iter().position(|request| request.id == id) {
                log.requests.remove(index);
                log.bytes -= body.len() + OVERHEAD_BYTES;
            }
            log.record(&head, &body, &response);
        }
        Ok(())
    }

    /// Waits until the leader has committed all points. Gives up if it cannot, or stays unreachable.
    pub(crate) async fn commit<F: Future<Output = Answer>>(
        &self,
        send: &impl Fn(TrackRequestHead, Bytes) -> F,
    ) {
        let no_body = Bytes::new();
        for _ in 0..FINAL_COMMIT_TRIES {
            let oldest = self.log().requests.front().map(|request| request.head.clone());
            let Some(oldest) = oldest else { return };

            // Any request can ask for the commit, and this one does nothing else.
            let head = TrackRequestHead {
                method: "GET".to_owned(),
                path_and_query: "/api/3.0/mlflow/server-info".to_owned(),
                commits_points: true,
                ..oldest
            };
            if retry::retry(RETRY_BACKOFF, || self.call(&head, &no_body, send)).await.is_err() {
                break;
            }
        }

        let requests = std::mem::take(&mut *self.log()).requests;
        if let Some(oldest) = requests.front() {
            let (worker, requests) = (&oldest.head.worker, requests.len());
            tracing::warn!(%worker, requests, "failed to confirm that MLflow metric points are committed");
        }
    }

    fn log(&self) -> MutexGuard<'_, RequestLog> {
        self.log.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Buffers the body of each `POST`, and lists what it has executed.
    #[derive(Default)]
    struct FakeLeader {
        buffer_id: u64,
        last_commit: u64,
        cannot_commit: bool,
        executed: Vec<Bytes>,
    }

    impl FakeLeader {
        fn answer(&mut self, head: &TrackRequestHead, body: Bytes) -> Answer {
            let mut response =
                TrackResponseHead { buffer_id: self.buffer_id, ..Default::default() };
            if [0, self.buffer_id].contains(&head.buffer_id) {
                self.executed.push(body);
                response.awaited_commit =
                    if head.method == "POST" { self.last_commit + 1 } else { 0 };
                self.last_commit += u64::from(head.commits_points && !self.cannot_commit);
                response.last_commit = self.last_commit;
            }
            Ok((response, Bytes::new()))
        }
    }

    fn leader(buffer_id: u64) -> FakeLeader {
        FakeLeader { buffer_id, ..FakeLeader::default() }
    }

    fn head(method: &str) -> TrackRequestHead {
        TrackRequestHead { method: method.to_owned(), ..Default::default() }
    }

    #[tokio::test]
    async fn next_leader_gets_uncommitted_points_before_a_later_request_and_at_the_end() {
        let current = Mutex::new(leader(1));
        let lock = || current.lock().expect("no panic");
        let send = |head: TrackRequestHead, body| std::future::ready(lock().answer(&head, body));
        let points = UncommittedPoints::default();
        let call = async |method, body: &'static str| {
            points.call(&head(method), &Bytes::from(body), &send).await.expect("answered");
        };

        call("POST", "committed").await;
        lock().last_commit += 1;
        call("POST", "a").await;
        call("POST", "b").await;
        *lock() = leader(2);
        call("GET", "read").await;
        assert_eq!(lock().executed, ["a", "b", "read"]);

        *lock() = leader(3);
        points.commit(&send).await;
        assert_eq!(lock().executed, ["a", "b", ""]);
        assert!(points.is_empty() && lock().last_commit == 1);
    }

    #[tokio::test]
    async fn memory_is_bounded_while_the_leader_cannot_commit() {
        let current = Mutex::new(FakeLeader { cannot_commit: true, ..leader(1) });
        let send = |head: TrackRequestHead, body| {
            std::future::ready(current.lock().expect("no panic").answer(&head, body))
        };
        let (points, body) = (UncommittedPoints::default(), Bytes::from(vec![0; 1 << 20]));
        for _ in 0..20 {
            points.call(&head("POST"), &body, &send).await.expect("answered");
        }
        assert!((COMMIT_ABOVE_BYTES..=BYTES_MAX).contains(&points.log().bytes));

        points.commit(&send).await;
        assert!(points.is_empty());
    }
}
