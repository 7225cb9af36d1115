//! A fake coordinator for tests, with scripted responses and injected failures.
//!
//! It is a crate rather than a feature of the client, so that tests reuse the build of the product.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::{Stream, StreamExt, stream};
use runyard_proto::v1::runs_server::{Runs, RunsServer};
use runyard_proto::v1::*;
use runyard_transport::ca::Ca;
use runyard_transport::{Audience, listen, task};
use rustls::pki_types::CertificateDer;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

/// The fake's scripted responses and the requests it has received.
#[derive(Debug, Default)]
pub struct FakeScript {
    /// Successive states of the single run, one per response. The last one repeats.
    pub states: VecDeque<Run>,
    pub listed_runs: Vec<Run>,
    /// The items of each successive log stream: records, optionally followed by an error.
    pub logs: VecDeque<Vec<Result<LogRecord, Status>>>,
    pub submissions: Vec<SubmitRequest>,
    /// Errors to return from the next `Submit` requests, before one succeeds.
    pub submit_failures: VecDeque<Status>,
    /// The `authorization` headers received with submissions.
    pub authorization: Vec<String>,
    /// Idempotency keys received with submissions.
    pub keys: Vec<String>,
    pub list_requests: Vec<ListRunsRequest>,
    /// The response to `Why`. If `None`, the RPC is unimplemented.
    pub why: Option<WhyResponse>,
}

/// A running fake coordinator and a channel to it.
#[derive(Debug)]
pub struct FakeCoordinator {
    pub channel: Channel,
    script: Arc<Mutex<FakeScript>>,
}

impl FakeCoordinator {
    /// Starts a fake coordinator on a free port.
    pub async fn start(script: FakeScript) -> Self {
        let script = Arc::new(Mutex::new(script));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("is bound");
        let incoming = tokio_stream::wrappers::TcpListenerStream::new(listener);

        let service = RunsServer::new(FakeService(script.clone()));
        task::spawn(
            "fake",
            tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming),
        );

        let endpoint = tonic::transport::Endpoint::from_shared(format!("http://{address}"));
        let channel = endpoint.expect("a URL").connect_lazy();
        Self { channel, script }
    }

    /// Also serves the script over TLS, like a real coordinator. Returns the address and the CA.
    pub async fn serve_over_tls(&self) -> (String, CertificateDer<'static>) {
        let now = std::time::SystemTime::now();
        let ca = Ca::create("test", now).expect("a CA");
        let identity = ca.issue_server(&["localhost".into()], now).expect("an identity");

        let any_port = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        let listener =
            listen(any_port, Audience::UsersAndAgents, &identity).await.expect("listens");
        let address = listener.local_addr().to_string();
        let service = RunsServer::new(FakeService(self.script.clone()));
        let incoming = listener;
        task::spawn(
            "fake-tls",
            tonic::transport::Server::builder().add_service(service).serve_with_incoming(incoming),
        );

        (address, ca.certificate().clone())
    }

    pub fn script(&self) -> MutexGuard<'_, FakeScript> {
        self.script.lock().expect("the script lock is not poisoned")
    }
}

struct FakeService(Arc<Mutex<FakeScript>>);

impl FakeService {
    fn script(&self) -> MutexGuard<'_, FakeScript> {
        self.0.lock().expect("the script lock is not poisoned")
    }
}

type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

fn unimplemented_rpc<T>() -> Result<Response<T>, Status> {
    Err(Status::unimplemented("not implemented by the fake coordinator"))
}

#[tonic::async_trait]
impl Runs for FakeService {
    async fn submit(
        &self,
        request: Request<SubmitRequest>,
    ) -> Result<Response<SubmitResponse>, Status> {
        let mut script = self.script();
        if let Some(value) = request.metadata().get("authorization") {
            script.authorization.push(value.to_str().unwrap_or_default().to_owned());
        }
        if let Some(value) = request.metadata().get("runyard-key") {
            script.keys.push(value.to_str().unwrap_or_default().to_owned());
        }

        script.submissions.push(request.into_inner());
        match script.submit_failures.pop_front() {
            Some(status) => Err(status),
            None => Ok(Response::new(SubmitResponse { run: "d-1".into(), ..Default::default() })),
        }
    }

    async fn get(&self, request: Request<GetRunRequest>) -> Result<Response<Run>, Status> {
        let mut script = self.script();
        let run = match script.states.len() {
            0 => {
                return Err(Status::not_found(format!(
                    "run `{}` not found",
                    request.get_ref().run
                )));
            }
            1 => script.states[0].clone(),
            _ => script.states.pop_front().unwrap_or_default(),
        };
        Ok(Response::new(run))
    }

    async fn list(
        &self,
        request: Request<ListRunsRequest>,
    ) -> Result<Response<ListRunsResponse>, Status> {
        let request = request.into_inner();
        let mut script = self.script();
        let page_start: usize = request.page_token.parse().unwrap_or(0);
        // Use small pages so that tests exercise pagination.
        let items: Vec<Run> = script
            .listed_runs
            .iter()
            .skip(page_start)
            .take((request.limit as usize).min(2))
            .cloned()
            .collect();

        let page_end = page_start + items.len();
        let has_more = page_end < script.listed_runs.len();
        let next_page_token = if has_more { page_end.to_string() } else { String::new() };
        script.list_requests.push(request);
        Ok(Response::new(ListRunsResponse { index: 7, items, next_page_token }))
    }

    type EventsStream = ResponseStream<Event>;
    async fn events(
        &self,
        request: Request<EventsRequest>,
    ) -> Result<Response<Self::EventsStream>, Status> {
        // A bookmark is a progress marker that carries only the index reached.
        let bookmark = Event { bookmark: true, ..Default::default() };
        let first = Event { index: request.get_ref().from_index, ..Default::default() };
        let rest = stream::pending();
        Ok(Response::new(
            stream::iter([Ok(first.clone()), Ok(bookmark), Ok(first)]).chain(rest).boxed(),
        ))
    }

    type LogsStream = ResponseStream<LogRecord>;
    async fn logs(
        &self,
        _request: Request<LogsRequest>,
    ) -> Result<Response<Self::LogsStream>, Status> {
        let records = self.script().logs.pop_front().unwrap_or_default();
        Ok(Response::new(stream::iter(records).boxed()))
    }

    async fn plan(&self, _: Request<SubmitRequest>) -> Result<Response<PlanResponse>, Status> {
        unimplemented_rpc()
    }
    async fn cancel(&self, _: Request<CancelRequest>) -> Result<Response<CancelResponse>, Status> {
        unimplemented_rpc()
    }
    async fn retry(&self, _: Request<RetryRequest>) -> Result<Response<RetryResponse>, Status> {
        unimplemented_rpc()
    }
    async fn decide_stage(
        &self,
        _: Request<DecideStageRequest>,
    ) -> Result<Response<StageApproval>, Status> {
        unimplemented_rpc()
    }
    async fn label(
        &self,
        _: Request<LabelRunRequest>,
    ) -> Result<Response<LabelRunResponse>, Status> {
        unimplemented_rpc()
    }
    async fn delete(&self, _: Request<DeleteRequest>) -> Result<Response<DeleteResponse>, Status> {
        unimplemented_rpc()
    }
    async fn why(&self, _: Request<WhyRequest>) -> Result<Response<WhyResponse>, Status> {
        self.script().why.clone().map_or_else(unimplemented_rpc, |why| Ok(Response::new(why)))
    }
    async fn lineage(
        &self,
        _: Request<LineageRequest>,
    ) -> Result<Response<LineageResponse>, Status> {
        unimplemented_rpc()
    }
    async fn metrics(
        &self,
        _: Request<MetricsRequest>,
    ) -> Result<Response<MetricsResponse>, Status> {
        unimplemented_rpc()
    }
}
