//! Reads that one coordinator answers by what it still knows, where nobody leads.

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

/// How long a command waits for a leader before an old answer will do: several times as long as an election takes.
const LEADER_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Where to tell that answers are old, and whether they are from now on.
#[derive(Debug, Clone)]
pub(super) struct StaleReads {
    printer: Printer,
    is_active: Arc<AtomicBool>,
}

impl Client {
    /// The same for a command that only reads: when nobody has led for some seconds, an old answer will do, and is told as
    /// one.
    pub(crate) fn with_stale_fallback(self, printer: &Printer) -> Self {
        let stale_reads = StaleReads { printer: printer.clone(), is_active: Arc::default() };
        Self { stale_reads: Some(stale_reads), ..self }
    }

    /// Makes a call that only reads, by the client that it is given.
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

    /// The same, which takes old answers if such are taken by now: for what goes on over several calls, as a log or a
    /// download does.
    pub(super) fn reader(&self) -> Self {
        let is_stale = self
            .stale_reads
            .as_ref()
            .is_some_and(|stale_reads| stale_reads.is_active.load(Ordering::Relaxed));
        if is_stale { self.clone().stale() } else { self.clone() }
    }

    /// Takes old answers from now on if nobody leads; the others may only be busy.
    async fn activate_if_leaderless(&self, stale_reads: &StaleReads) {
        let mut fleet = self.clone().stale().fleet();
        // Whoever can't say this knows nothing else either.
        let Ok(status) = once(fleet.status(v1::StatusRequest {})).await else { return };
        if status.age_ms > 0 && status.peers.iter().all(|peer| peer.role != "leader") {
            stale_reads.is_active.store(true, Ordering::Relaxed);
            stale_reads.printer.set_staleness("no coordinator leads now: ", status.age_ms);
        }
    }
}
