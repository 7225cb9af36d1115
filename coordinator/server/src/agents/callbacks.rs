//! Readers that wait for what an agent sends beside its session: the live end of a log, what it found on its host.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_leader::soft_state::LeaderSoftState;
use runyard_proto::agent::{ToAgent, to_agent};
use runyard_types::NodeName;
use tokio::sync::mpsc;

/// Parts that may wait for a slow reader; then its agent waits.
const PARTS_WAITING_MAX: usize = 8;

/// The readers that wait for an agent, by ticket.
#[derive(Debug)]
pub(crate) struct PendingCallbacks<T> {
    /// The ways to them; `None` once an agent has come for good, and has it.
    open: Mutex<BTreeMap<String, Option<mpsc::Sender<T>>>>,
    next: AtomicU64,
}

/// An open ticket; dropping it tells the agent to stop.
#[derive(Debug)]
pub(crate) struct PendingCallback<'a, T> {
    pub(crate) name: String,
    pub(crate) parts: mpsc::Receiver<T>,
    tickets: &'a PendingCallbacks<T>,
}

impl<T> Default for PendingCallbacks<T> {
    fn default() -> Self {
        Self { open: Mutex::default(), next: AtomicU64::default() }
    }
}

impl<T> PendingCallbacks<T> {
    /// Opens a ticket.
    pub(crate) fn open(&self) -> PendingCallback<'_, T> {
        let (send, parts) = mpsc::channel(PARTS_WAITING_MAX);
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        // Unguessable, so that an agent can only serve what it was asked for.
        let name = format!("{number}-{}", ulid::Ulid::generate());
        self.with(|open| drop(open.insert(name.clone(), Some(send))));
        PendingCallback { name, parts, tickets: self }
    }

    /// Asks the agent of a node for what it answers by a ticket; `None` if it is not connected.
    pub(crate) async fn ask(
        &self,
        live: &LeaderSoftState,
        node: &NodeName,
        request: impl FnOnce(String) -> to_agent::Message,
    ) -> Option<PendingCallback<'_, T>> {
        let session = live.wait_for_session(node).await?;
        let ticket = self.open();
        let message = ToAgent { message: Some(request(ticket.name.clone())) };
        session.send.send(Box::new(message)).await.ok()?;
        Some(ticket)
    }

    /// The only way to its reader, for an agent that has come with a ticket: the reader sees the end of the parts when it is
    /// dropped, however that comes. `None` if nobody reads any more.
    pub(crate) fn claim(&self, ticket: &str) -> Option<mpsc::Sender<T>> {
        self.with(|open| open.get_mut(ticket)?.take())
    }

    /// Hands a part to its reader; false if nobody reads any more.
    pub(crate) async fn deliver(&self, ticket: &str, part: T) -> bool {
        let reader = self.with(|open| open.get(ticket).cloned().flatten());
        let Some(reader) = reader else { return false };
        reader.send(part).await.is_ok()
    }

    /// The agent's connection ended: the reader sees the end of the parts.
    pub(crate) fn finish(&self, ticket: &str) {
        self.with(|open| drop(open.remove(ticket)));
    }

    fn with<R>(&self, f: impl FnOnce(&mut BTreeMap<String, Option<mpsc::Sender<T>>>) -> R) -> R {
        f(&mut self.open.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

impl<T> PendingCallback<'_, T> {
    /// Whether the agent has come with it.
    pub(crate) fn is_claimed(&self) -> bool {
        self.tickets.with(|open| open.get(&self.name).is_some_and(Option::is_none))
    }
}

impl<T> Drop for PendingCallback<'_, T> {
    fn drop(&mut self) {
        self.tickets.finish(&self.name);
    }
}
