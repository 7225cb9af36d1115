//! The queue of inputs to the reconciler.

use runyard_agent_core::CoreInput;
use tokio::sync::mpsc;

/// Capacity of the queue. A full queue applies backpressure: senders wait.
const INPUTS_MAX: usize = 1024;

/// The sending end of the reconciler's input queue.
#[derive(Debug, Clone)]
pub(crate) struct ReconcilerInbox(mpsc::Sender<CoreInput>);

impl ReconcilerInbox {
    /// Creates the queue and returns both ends.
    pub(crate) fn channel() -> (Self, mpsc::Receiver<CoreInput>) {
        let (sender, receiver) = mpsc::channel(INPUTS_MAX);
        (Self(sender), receiver)
    }

    /// Enqueues an input, waiting while the queue is full.
    pub(crate) async fn send_input(&self, input: CoreInput) {
        // The queue closes only when the agent stops, and then the input is not needed.
        let _ = self.0.send(input).await;
    }

    /// Enqueues an input, or drops it if the queue is full.
    pub(crate) fn try_send_input(&self, input: CoreInput) {
        let _ = self.0.try_send(input);
    }
}
