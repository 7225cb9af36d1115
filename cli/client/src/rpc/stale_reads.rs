//! Falls back to stale reads, served from one coordinator's local state, when the cluster has no
//! leader.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use runyard_errors::Result;
use runyard_output::Printer;
use runyard_proto::v1;
use tokio::time::Instant;
use tonic::{Response, Status};

use super::retry::retry_for;
use super::{Client, once, retry};

/// How long a command waits for a leader before it accepts stale data. Several times the length of
/// an election.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Fallback state: whether stale reads are active, and the printer that reports their age.
#[derive(Debug, Clone)]
pub(super) struct StaleReads {
    printer: Printer,
    is_active: Arc<AtomicBool>,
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
    pub async fn read<T, F, C>(&self, mut call: C) -> Result<T>
    where
        C: FnMut(Self) -> F,
        F: Future<Output = Result<Response<T>, Status>>,
    {
        let Some(stale_reads) = &self.stale_reads else {
            return retry(|| call(self.clone())).await;
        };
        if !stale_reads.is_active.load(Ordering::Relaxed) {
            let begun = Instant::now();
            match retry_for(LEADER_WAIT_TIMEOUT, || call(self.clone())).await {
                Err(_) if begun.elapsed() >= LEADER_WAIT_TIMEOUT => {
                    self.activate_if_leaderless(stale_reads).await
                }
                done => return done,
            }
        }
        let client = self.reader();
        retry(|| call(client.clone())).await
    }

    /// Returns a client that accepts stale responses if the fallback is already active. Used for
    /// operations that span several requests, such as logs and downloads.
    pub(super) fn reader(&self) -> Self {
        let is_stale = self
            .stale_reads
            .as_ref()
            .is_some_and(|stale_reads| stale_reads.is_active.load(Ordering::Relaxed));
        if is_stale { self.clone().stale() } else { self.clone() }
    }

    /// Activates stale reads if the cluster has no leader. The timeout alone could also mean that
    /// the coordinators are busy.
    async fn activate_if_leaderless(&self, stale_reads: &StaleReads) {
        let mut fleet = self.clone().stale().fleet();
        // A coordinator that cannot report its status cannot serve other stale reads either.
        let Ok(status) = once(fleet.status(v1::StatusRequest {})).await else { return };
        if status.age_ms > 0 && status.peers.iter().all(|peer| peer.role != "leader") {
            stale_reads.is_active.store(true, Ordering::Relaxed);
            stale_reads.printer.set_staleness("the cluster has no leader: ", status.age_ms);
        }
    }
}
