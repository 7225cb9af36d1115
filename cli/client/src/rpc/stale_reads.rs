//! Falls back to stale reads, served from one coordinator's local state, when the cluster has no
//! leader.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use runyard_errors::{CliError, Result};
use runyard_output::Printer;
use runyard_proto::v1;
use runyard_types::states::PeerRole;
use tokio::time::Instant;
use tonic::{Response, Status};

use super::retry::{RetrySchedule, retry_on_schedule};
use super::{Client, request_once};

/// How long a command waits for a leader before it accepts stale data. Several times the length of
/// an election.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Fallback state: whether stale reads are active, and the printer that reports their age.
#[derive(Debug, Clone)]
pub(super) struct StaleReads {
    printer: Printer,
    is_active: Arc<AtomicBool>,
}

/// The part of [`Client::read`] that is not generic. If the fallback is enabled but not yet active,
/// a short wait for the leader precedes the phase with the full retry budget.
struct ReadPhase {
    client: Client,
    /// When the wait for the leader began; `None` in the last phase.
    leader_wait_start: Option<Instant>,
}

impl ReadPhase {
    fn first(client: &Client) -> Self {
        match &client.stale_reads {
            Some(stale_reads) if !stale_reads.is_active.load(Ordering::Relaxed) => {
                Self { client: client.clone(), leader_wait_start: Some(Instant::now()) }
            }
            _ => Self::last(client),
        }
    }

    fn last(client: &Client) -> Self {
        Self { client: client.stale_if_leaderless(), leader_wait_start: None }
    }

    fn schedule(&self, last_schedule: fn() -> RetrySchedule) -> RetrySchedule {
        match self.leader_wait_start {
            Some(_) => RetrySchedule::with_budget(LEADER_WAIT_TIMEOUT),
            None => last_schedule(),
        }
    }

    /// Moves on to the last phase if the wait for the leader has timed out. Otherwise `error` is final.
    fn advance(&mut self, error: CliError) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            if self.leader_wait_start.is_none_or(|start| start.elapsed() < LEADER_WAIT_TIMEOUT) {
                return Err(error);
            }

            self.client.activate_if_leaderless().await;
            *self = Self::last(&self.client);
            Ok(())
        })
    }
}

impl Client {
    /// Enables the fallback for a read-only command. After a few seconds without a leader, the
    /// client accepts stale responses and reports them as stale.
    pub(crate) fn with_stale_fallback(self, printer: &Printer) -> Self {
        let stale_reads = StaleReads { printer: printer.clone(), is_active: Arc::default() };
        Self { stale_reads: Some(stale_reads), ..self }
    }

    /// Sends a read-only request, with retries and the stale-read fallback. `call` must use the
    /// client passed to it.
    pub fn read<T, F, C>(&self, call: C) -> impl Future<Output = Result<T>>
    where
        C: FnMut(Self) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.read_in_phases(RetrySchedule::default, call)
    }

    /// Like [`Self::read`], for a request that can take the coordinator minutes.
    pub fn read_slow<T, F, C>(&self, call: C) -> impl Future<Output = Result<T>>
    where
        C: FnMut(Self) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        self.read_in_phases(RetrySchedule::slow, call)
    }

    async fn read_in_phases<T, F, C>(
        &self,
        last_schedule: fn() -> RetrySchedule,
        mut call: C,
    ) -> Result<T>
    where
        C: FnMut(Self) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let mut phase = ReadPhase::first(self);
        loop {
            let error = match retry_on_schedule(phase.schedule(last_schedule), || {
                call(phase.client.clone())
            })
            .await
            {
                Ok(message) => return Ok(message),
                Err(error) => error,
            };
            phase.advance(error).await?;
        }
    }

    /// Returns a client that accepts stale responses if the fallback is already active. Used for
    /// operations that span several requests, such as logs and downloads.
    pub(super) fn stale_if_leaderless(&self) -> Self {
        let is_stale = self
            .stale_reads
            .as_ref()
            .is_some_and(|stale_reads| stale_reads.is_active.load(Ordering::Relaxed));
        if is_stale { self.clone().accepting_stale_reads() } else { self.clone() }
    }

    /// Activates stale reads if the cluster has no leader. The timeout alone could also mean that
    /// the coordinators are busy.
    async fn activate_if_leaderless(&self) {
        let Some(stale_reads) = &self.stale_reads else { return };

        let mut fleet = self.clone().accepting_stale_reads().fleet();
        // A coordinator that cannot report its status cannot serve other stale reads either.
        let Ok(status) = request_once(fleet.status(v1::StatusRequest {})).await else { return };
        if status.age_ms > 0 && status.peers.iter().all(|peer| peer.role != PeerRole::Leader) {
            stale_reads.is_active.store(true, Ordering::Relaxed);
            stale_reads.printer.set_staleness("the cluster has no leader: ", status.age_ms);
        }
    }
}
