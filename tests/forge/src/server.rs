//! A loopback HTTP server that calls a blocking handler from a runtime thread of its own.

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use serde_json::Value;
use tokio::sync::oneshot;

/// A request that a mock received.
#[derive(Clone, Debug)]
pub struct RecordedRequest {
    pub method: String,
    /// Still percent-encoded, and without the query.
    pub path: String,
    pub query: String,
    /// By lower-case name.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
    /// The status of the mock's response.
    pub status: u16,
}

impl RecordedRequest {
    /// Returns the header with this lower-case name.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).map(String::as_str)
    }

    /// Returns the body as JSON, or `null` if it is not JSON.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }

    pub(crate) fn parameter(&self, name: &str) -> Option<String> {
        let mut pairs = url::form_urlencoded::parse(self.query.as_bytes());
        pairs.find(|(key, _)| key == name).map(|(_, value)| value.into_owned())
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Reply {
    pub(crate) fn new(status: u16, body: impl Into<Vec<u8>>) -> Self {
        Self { status, headers: Vec::new(), body: body.into() }
    }

    pub(crate) fn json(status: u16, body: &Value) -> Self {
        Self::new(status, body.to_string()).header("content-type", "application/json")
    }

    pub(crate) fn error(status: u16, message: &str) -> Self {
        Self::json(status, &serde_json::json!({ "message": message }))
    }

    pub(crate) fn header(mut self, name: &str, value: impl ToString) -> Self {
        self.headers.push((name.to_owned(), value.to_string()));
        self
    }
}

#[derive(Debug)]
pub(crate) struct LoopbackServer {
    /// `http://127.0.0.1:PORT`.
    pub(crate) origin: String,
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl LoopbackServer {
    pub(crate) fn start(
        handler: impl Fn(RecordedRequest) -> Reply + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        listener.set_nonblocking(true).expect("the socket is open");
        let origin = format!("http://{}", listener.local_addr().expect("the socket is bound"));
        let handler: Arc<Handler> = Arc::new(handler);
        let router = axum::Router::new()
            .fallback(move |request: Request| respond(Arc::clone(&handler), request));
        let (stop, stopped) = oneshot::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("the runtime starts").block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener).expect("a valid socket");
                // Both futures are dropped for good, so cancel safety does not matter.
                tokio::select! {
                    _ = axum::serve(listener, router).into_future() => {}
                    _ = stopped => {}
                }
            });
        });
        Self { origin, running: Some((stop, thread)) }
    }
}

impl Drop for LoopbackServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

type Handler = dyn Fn(RecordedRequest) -> Reply + Send + Sync;

async fn respond(handler: Arc<Handler>, request: Request) -> axum::response::Response {
    let (head, body) = request.into_parts();
    let mut reply = Reply::new(400, "incomplete request");
    if let Ok(body) = to_bytes(body, usize::MAX).await {
        let headers = head.headers.iter().map(|(name, value)| {
            (name.to_string(), String::from_utf8_lossy(value.as_bytes()).into_owned())
        });
        let request = RecordedRequest {
            method: head.method.to_string(),
            path: head.uri.path().to_owned(),
            query: head.uri.query().unwrap_or_default().to_owned(),
            headers: headers.collect(),
            body: body.to_vec(),
            status: 0,
        };
        let handled = tokio::task::spawn_blocking(move || handler(request)).await;
        reply = handled.unwrap_or_else(|_| Reply::new(500, "the mock panicked"));
    }
    let mut response = axum::response::Response::builder().status(reply.status);
    for (name, value) in reply.headers {
        response = response.header(name, value);
    }
    response.body(Body::from(reply.body)).expect("the mock's headers are valid")
}
