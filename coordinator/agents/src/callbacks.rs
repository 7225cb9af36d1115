//! Matches requests sent to an agent with the responses that it sends outside its session, such as
//! a live log tail or a host check report. A ticket identifies each request.
//!
//! A response arrives as one or more messages, called *parts*.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_leader::soft_state::LeaderSoftState;
use runyard_proto::agent::{ToAgent, to_agent};
use runyard_types::NodeName;
use tokio::sync::mpsc;

/// Number of parts buffered for a slow reader before backpressure reaches the agent.
const PARTS_WAITING_MAX: usize = 8;

/// The readers that are waiting for an agent's response, by ticket.
#[derive(Debug)]
pub struct PendingCallbacks<T> {
    /// Channels to the readers; `None` once an agent has claimed the channel.
    senders: Mutex<BTreeMap<String, Option<mpsc::Sender<T>>>>,
    next_number: AtomicU64,
}

/// An open ticket. Dropping it tells the agent to stop sending.
#[derive(Debug)]
pub struct PendingCallback<'a, T> {
    pub id: String,
    pub responses: mpsc::Receiver<T>,
    tickets: &'a PendingCallbacks<T>,
}

impl<T> Default for PendingCallbacks<T> {
    fn default() -> Self {
        Self { senders: Mutex::default(), next_number: AtomicU64::default() }
    }
}

impl<T> PendingCallbacks<T> {
    /// Opens a ticket.
    pub fn open(&self) -> PendingCallback<'_, T> {
        let (sender, parts) = mpsc::channel(PARTS_WAITING_MAX);
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        // The ticket is unguessable, so that an agent can only respond to requests that were sent
        // to it.
        let ticket_id = format!("{number}-{}", ulid::Ulid::generate());
        self.with_senders(|senders| drop(senders.insert(ticket_id.clone(), Some(sender))));
        PendingCallback { id: ticket_id, responses: parts, tickets: self }
    }

    /// Opens a ticket and sends `request` with it to the node's agent. Returns `None` if the agent
    /// is not connected.
    pub async fn send_request(
        &self,
        soft_state: &LeaderSoftState,
        node: &NodeName,
        request: impl FnOnce(String) -> to_agent::Message,
    ) -> Option<PendingCallback<'_, T>> {
        let session = soft_state.wait_for_session(node).await?;
        let ticket = self.open();
        let message = ToAgent { message: Some(request(ticket.id.clone())) };
        session.sender.send(Box::new(message)).await.ok()?;
        Some(ticket)
    }

    /// Takes the only sender for `ticket`, so that the reader sees the end of the stream whenever
    /// that sender is dropped. Returns `None` if the reader is gone or the ticket is already
    /// claimed.
    pub(crate) fn claim(&self, ticket: &str) -> Option<mpsc::Sender<T>> {
        self.with_senders(|senders| senders.get_mut(ticket)?.take())
    }

    /// Sends a part to the ticket's reader. Returns `false` if the reader is gone.
    pub async fn deliver(&self, ticket: &str, part: T) -> bool {
        let reader = self.with_senders(|senders| senders.get(ticket).cloned().flatten());
        let Some(reader) = reader else { return false };
        reader.send(part).await.is_ok()
    }

    /// Closes a ticket, for example when the agent's connection ends. The reader sees the end of
    /// the stream.
    pub fn finish(&self, ticket: &str) {
        self.with_senders(|senders| drop(senders.remove(ticket)));
    }

    fn with_senders<R>(
        &self,
        f: impl FnOnce(&mut BTreeMap<String, Option<mpsc::Sender<T>>>) -> R,
    ) -> R {
        f(&mut self.senders.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

impl<T> PendingCallback<'_, T> {
    /// Returns whether an agent has claimed this ticket.
    pub(crate) fn is_claimed(&self) -> bool {
        self.tickets.with_senders(|senders| senders.get(&self.id).is_some_and(Option::is_none))
    }
}

impl<T> Drop for PendingCallback<'_, T> {
    fn drop(&mut self) {
        self.tickets.finish(&self.id);
    }
}
