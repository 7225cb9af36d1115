//! A receiver of outgoing webhooks.

use std::sync::{Arc, Mutex, MutexGuard};

use crate::server::{LoopbackServer, RecordedRequest, Reply};

/// Records every request to any path, and answers 200 unless told otherwise.
#[derive(Debug)]
pub struct WebhookReceiver {
    server: LoopbackServer,
    state: Arc<Mutex<ReceiverState>>,
}

#[derive(Debug, Default)]
struct ReceiverState {
    requests: Vec<RecordedRequest>,
    reply: Option<Reply>,
}

impl WebhookReceiver {
    /// Starts a receiver on a free port.
    pub fn start() -> Self {
        let state = Arc::<Mutex<ReceiverState>>::default();
        let shared = Arc::clone(&state);
        let server = LoopbackServer::start(move |request| {
            let mut state = shared.lock().expect("no handler panics");
            let reply = state.reply.clone().unwrap_or_else(|| Reply::new(200, "ok"));
            state.requests.push(RecordedRequest { status: reply.status, ..request });
            reply
        });
        Self { server, state }
    }

    /// Returns a URL of this receiver. Its path contains `secret-path`, to search for in logs.
    pub fn url(&self) -> String {
        format!("{}/hooks/secret-path", self.server.origin)
    }

    /// Answers 503 from now on, or 200 again.
    pub fn set_down(&self, is_down: bool) {
        self.lock().reply = is_down.then(|| Reply::new(503, ""));
    }

    /// Sends this response from now on. `set_down(false)` restores the default.
    pub fn respond_with(&self, status: u16, headers: &[(&str, &str)], body: &str) {
        let reply = Reply::new(status, body);
        self.lock().reply = Some(headers.iter().fold(reply, |reply, (k, v)| reply.header(k, v)));
    }

    /// Returns all requests, oldest first, including the refused ones.
    pub fn requests(&self) -> Vec<RecordedRequest> {
        self.lock().requests.clone()
    }

    /// Returns the requests that were answered with success, oldest first.
    pub fn deliveries(&self) -> Vec<RecordedRequest> {
        self.requests().into_iter().filter(|request| request.status < 300).collect()
    }

    fn lock(&self) -> MutexGuard<'_, ReceiverState> {
        self.state.lock().expect("no handler panics")
    }
}
