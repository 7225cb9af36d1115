//! The gRPC service that agents call.
//!
//! `checked`, `cached`, `surveyed` and `enter` bring an agent's answer to a host check, a cache
//! request, an input lookup and an exec request. A *ticket* names the request that is answered.
//! `seal` commits an uploaded part of a worker's log, and `track` carries a stage's MLflow calls.
//!
//! A *nonce* identifies one agent process, and *clones* are agents that claim the same node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;

use runyard_leader::logs;
use runyard_leader::node_pool::idle_seconds;
use runyard_leader::node_timeouts::HEARTBEAT_MS;
use runyard_leader::reports::convert;
use runyard_leader::session::check_may_open_session;
use runyard_leader::soft_state::{SessionHandle, SessionSender};
use runyard_pki::identity::ClusterIdentity;
use runyard_proto::agent::agent_server::Agent;
use runyard_proto::agent::{
    CacheDone, CacheReport, CaptureReceipt, CaptureUpload, CertifyGatewayRequest,
    CertifyGatewayResponse, CheckDone, CheckReport, EnterOutput, FromAgent, HeartbeatRequest,
    HeartbeatResponse, JoinResponse, KeepFilesRequest, KeepFilesResponse, KeepPlan,
    KeepPlanRequest, MeasureRequest, MeasureResponse, RenewRequest, RequestBatch,
    RequestBatchReceipt, SealRequest, SealResponse, SecretsRequest, SecretsResponse, SurveyDone,
    SurveyReport, TailChunk, TailDone, ToAgent, TrackRequest, Welcome, WorkerReport, from_agent,
    to_agent,
};
use runyard_proto::v1::{AddPredictionsRequest, AddPredictionsResponse, WorkerInput};
use runyard_replication::ReplicatedState;
use runyard_requests::auth::authentication;
use runyard_requests::auth::revocation::StreamOwner;
use runyard_requests::grpc_status::proposal_status;
use runyard_state::{Command, NodeHello};
use runyard_support::wall_ms;
use runyard_transport::{ClientIdentity, ConnectInfo, membership, task};
use runyard_types::{NodeName, WorkerKey};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

use crate::clone_detection::{self, AgentProcess, CloneDetector};
use crate::context::SessionContext;
use crate::exec_tunnel::AgentStream;
use crate::predictions::{self, PredictionSender};
use crate::report_stream::receive_agent_reports;
use crate::tracking_tunnel::{self, TrackResponses};
use crate::{
    capture_upload, enrol, gateway_certificate, ingest, kept_files, log_sealing, lost_logs, push,
    secrets, takeover,
};

/// Number of client input messages buffered for an agent in an exec tunnel.
const TUNNEL_INPUT_CAPACITY: usize = 4;
/// Maximum response size for an agent's bandwidth measurement.
const MEASURE_BYTES_MAX: u32 = 1 << 20;

/// Implements the `Agent` service: sessions, heartbeats, log seals and log tails.
#[derive(Debug, Clone)]
pub struct AgentService {
    ctx: SessionContext,
    /// The routes that serve the MLflow calls of stages.
    mlflow_routes: axum::Router,
    clone_detector: Arc<Mutex<CloneDetector>>,
    /// Origin of the monotonic clock used for clone detection.
    started_at: Instant,
}

impl AgentService {
    pub fn new(ctx: SessionContext, mlflow_routes: axum::Router) -> Self {
        Self { ctx, mlflow_routes, clone_detector: Arc::default(), started_at: Instant::now() }
    }

    /// Authenticates the calling node. It must be enrolled and present an unexpired certificate for
    /// the key that it joined with.
    fn authenticate_node<T>(&self, request: &Request<T>) -> Result<NodeName, Status> {
        let node = self.identify_node(request)?;
        let info = ConnectInfo::from_request(request);
        match info.filter(|info| !info.is_certificate_expired(wall_ms())) {
            Some(ConnectInfo { identity: ClientIdentity::Agent { .. }, .. }) => Ok(node),
            _ => Err(authentication::certificate_expired_error(&node)),
        }
    }

    /// Identifies the calling node by its key, even if its certificate has expired. An expired
    /// certificate permits only renewal.
    fn identify_node<T>(&self, request: &Request<T>) -> Result<NodeName, Status> {
        let identity = ConnectInfo::from_request(request).map(|info| &info.identity);
        let Some(
            ClientIdentity::Agent { node, fingerprint }
            | ClientIdentity::ExpiredAgent { node, fingerprint },
        ) = identity
        else {
            return Err(Status::unauthenticated(
                "this request requires an agent certificate; join the cluster first",
            ));
        };

        let view = self.ctx.replicated.local_view();
        let reason = match view.state.nodes.get(node) {
            Some(enrolled) if enrolled.fingerprint == *fingerprint => return Ok(node.clone()),
            Some(_) => "joined with a different key",
            None => "is not a member of this cluster; join it first",
        };
        Err(membership::denial(node.as_str(), reason))
    }
}

type ToAgentStream = Pin<Box<dyn Stream<Item = Result<ToAgent, Status>> + Send>>;

runyard_requests::grpc_service!(
    impl Agent for AgentService {
        type SessionStream = ToAgentStream;
        type TrackStream = TrackResponses;
        type EnterStream = ReceiverStream<Result<WorkerInput, Status>>;


        async fn session(
            &self,
            request: Request<Streaming<FromAgent>>,
        ) -> Result<Response<ToAgentStream>, Status> {
            let node = self.authenticate_node(&request)?;
            let peer_ip =
                ConnectInfo::from_request(&request).map(|info| info.peer_addr.ip().to_canonical());
            let caller = StreamOwner::for_agent_connection(request.extensions())
                .ok_or_else(|| authentication::certificate_expired_error(&node))?;

            let mut incoming = request.into_inner();
            let first = incoming.next().await.ok_or_else(|| {
                Status::invalid_argument("the session ended before its hello message")
            })??;
            let Some(from_agent::Message::Hello(hello)) = first.message else {
                return Err(Status::invalid_argument("a session must begin with a hello message"));
            };
            if hello.protocol == 0 {
                return Err(Status::failed_precondition(
                    "the hello message has no protocol version; upgrade the agent",
                ));
            }

            check_may_open_session(
                &node,
                &hello,
                self.ctx.identity.generation,
                self.ctx.replicated.local_view().index,
            )?;
            let command: NodeHello = convert::node_hello(
                &self.ctx.replicated.local_view().state,
                node.clone(),
                &hello,
                peer_ip,
            )?;
            let listed_workers: BTreeSet<WorkerKey> = command.workers.iter().cloned().collect();
            self.ctx.soft_state.record_hello(&node);
            self.ctx
                .replicated
                .propose(Command::NodeHello(Box::new(command)))
                .await
                .map_err(proposal_status)?;

            let address = peer_ip.as_ref().map_or_else(String::new, ToString::to_string);
            let process =
                AgentProcess { nonce: hello.process_nonce, address, boot_id: hello.boot_id.clone() };
            self.detect_cloned_agents(&node, process).await;
            let nonce = hello.process_nonce;
            let rival_session = self.rival_session(&node, nonce);

            let (sender, receiver) = mpsc::channel(32);
            let session = self.ctx.soft_state.open_session(&node, sender.clone(), &hello);
            self.ctx.soft_state.set_health(&node, hello.health.unwrap_or_default());
            if let StreamOwner::Agent { not_after_ms: Some(until_ms), .. } = &caller {
                self.ctx.soft_state.record_session_certificate(&node, *until_ms, hello.authorities);
            }

            if sender
                .send(Box::new(welcome_message(&self.ctx.replicated, &self.ctx.identity, &node, session)))
                .await
                .is_err()
            {
                self.ctx.soft_state.close_session(&node, session);
                return Err(Status::cancelled("the agent disconnected"));
            }
            tracing::info!(%node, session, version = hello.version, "session opened");

            let accepted = AcceptedSession {
                node,
                session,
                nonce,
                caller,
                peer_ip,
                listed_workers,
                sender,
                incoming,
            };
            match rival_session {
                None => self.start_session(accepted, hello.workers).await,
                Some(previous_session) => {
                    let service = self.clone();
                    let workers = hello.workers;
                    drop(task::spawn("session-probation", async move {
                        tracing::info!(node = %accepted.node, session, "previous session belonged to another process; waiting before takeover");
                        if takeover::wait_out_grace_period(
                            &service.ctx,
                            &accepted.node,
                            session,
                            &previous_session,
                        )
                        .await
                        {
                            service.start_session(accepted, workers).await;
                        }
                    }));
                }
            }
            Ok(Response::new(Box::pin(ReceiverStream::new(receiver).map(|message| Ok(*message)))))
        }

        async fn heartbeat(
            &self,
            request: Request<HeartbeatRequest>,
        ) -> Result<Response<HeartbeatResponse>, Status> {
            let node = self.authenticate_node(&request)?;
            let request = request.into_inner();
            // A deposed leader must not confirm heartbeats, so use a linearizable read.
            let view = self.ctx.replicated.linearizable_view().await.map_err(proposal_status)?;

            let confirm_heartbeat =
                |session| self.ctx.soft_state.record_confirmed_heartbeat(&view.state, &node, session);
            let is_known = request.session.parse().is_ok_and(confirm_heartbeat);
            if is_known {
                self.ctx.soft_state.set_clock_ahead_ms(&node, request.clock_ahead_ms);
            }

            Ok(Response::new(HeartbeatResponse {
                sent_boottime_ms: request.sent_boottime_ms,
                known: is_known,
                now_ms: wall_ms(),
            }))
        }

        async fn seal(&self, request: Request<SealRequest>) -> Result<Response<SealResponse>, Status> {
            let node = self.authenticate_node(&request)?;
            log_sealing::seal(&self.ctx.report_context(), node, request.into_inner())
                .await
                .map(Response::new)
        }

        async fn plan_kept_files(
            &self,
            request: Request<KeepPlanRequest>,
        ) -> Result<Response<KeepPlan>, Status> {
            let node = self.authenticate_node(&request)?;
            kept_files::plan(&self.ctx.report_context(), &node, request.get_ref())
                .await
                .map(Response::new)
        }

        async fn keep_files(
            &self,
            request: Request<KeepFilesRequest>,
        ) -> Result<Response<KeepFilesResponse>, Status> {
            let node = self.authenticate_node(&request)?;
            kept_files::record(&self.ctx.report_context(), node, request.into_inner())
                .await
                .map(Response::new)
        }

        async fn secrets(
            &self,
            request: Request<SecretsRequest>,
        ) -> Result<Response<SecretsResponse>, Status> {
            let node = self.authenticate_node(&request)?;
            let address = ConnectInfo::from_request(&request).map(|info| info.peer_addr.ip());
            secrets::deliver(&self.ctx, node, address, request.get_ref()).await.map(Response::new)
        }

        async fn tail(
            &self,
            request: Request<Streaming<TailChunk>>,
        ) -> Result<Response<TailDone>, Status> {
            self.authenticate_node(&request)?;
            let mut chunks = request.into_inner();
            // If the tail breaks, the reader reopens it.
            let Some(Ok(first)) = chunks.next().await else { return Ok(Response::new(TailDone {})) };

            if let Some(reader) = self.ctx.log_tails.claim(&first.ticket) {
                let mut part = first.part;
                loop {
                    if let Some(part) = part.take()
                        && reader.send(part).await.is_err()
                    {
                        break;
                    }
                    // Cancel-safe: an unread chunk stays in the stream, and `closed` consumes nothing.
                    part = tokio::select! {
                        chunk = chunks.next() => match chunk {
                            Some(Ok(chunk)) => chunk.part,
                            Some(Err(_)) | None => break,
                        },
                        // Ending the RPC tells the agent that the reader has disconnected.
                        () = reader.closed() => break,
                    };
                }
            }
            Ok(Response::new(TailDone {}))
        }

        async fn checked(&self, request: Request<CheckReport>) -> Result<Response<CheckDone>, Status> {
            self.authenticate_node(&request)?;
            let report = request.into_inner();
            let ticket = report.ticket.clone();
            // If the requester is gone, the report is simply dropped.
            let is_unwanted = !self.ctx.check_reports.deliver(&ticket, report).await;
            Ok(Response::new(CheckDone { is_unwanted }))
        }

        async fn measure(
            &self,
            request: Request<MeasureRequest>,
        ) -> Result<Response<MeasureResponse>, Status> {
            self.authenticate_node(&request)?;
            let bytes = request.get_ref().answer_bytes.min(MEASURE_BYTES_MAX) as usize;
            Ok(Response::new(MeasureResponse { payload: vec![0; bytes].into() }))
        }

        async fn cached(&self, request: Request<CacheReport>) -> Result<Response<CacheDone>, Status> {
            self.authenticate_node(&request)?;
            let report = request.into_inner();
            let ticket = report.ticket.clone();
            self.ctx.cache_reports.deliver(&ticket, report).await;
            Ok(Response::new(CacheDone {}))
        }

        async fn surveyed(
            &self,
            request: Request<SurveyReport>,
        ) -> Result<Response<SurveyDone>, Status> {
            self.authenticate_node(&request)?;
            let report = request.into_inner();
            let ticket = report.ticket.clone();
            let unwanted = !self.ctx.fingerprint_lookups.tickets.deliver(&ticket, report).await;
            Ok(Response::new(SurveyDone { unwanted }))
        }

        async fn enter(
            &self,
            request: Request<Streaming<EnterOutput>>,
        ) -> Result<Response<Self::EnterStream>, Status> {
            self.authenticate_node(&request)?;
            let mut output = request.into_inner();
            let first = output.message().await?;
            let first = first.ok_or_else(|| Status::invalid_argument("the request has no ticket"))?;

            let (input, receiver) = mpsc::channel(TUNNEL_INPUT_CAPACITY);
            let ticket = first.ticket.clone();
            if self.ctx.exec_tunnels.deliver(&ticket, AgentStream { first, output, input }).await {
                Ok(Response::new(ReceiverStream::new(receiver)))
            } else {
                Err(Status::cancelled("the client that requested the tunnel has disconnected"))
            }
        }

        async fn track(
            &self,
            request: Request<Streaming<TrackRequest>>,
        ) -> Result<Response<TrackResponses>, Status> {
            let node = self.authenticate_node(&request)?;
            let connection = ConnectInfo::from_request(&request).cloned();
            tracking_tunnel::serve(self.mlflow_routes.clone(), node, connection, request.into_inner())
                .await
                .map(Response::new)
        }

        async fn record_requests(
            &self,
            request: Request<RequestBatch>,
        ) -> Result<Response<RequestBatchReceipt>, Status> {
            let node = self.authenticate_node(&request)?;
            crate::request_usage::receive(&self.ctx.report_context(), node, request.into_inner()).await?;
            Ok(Response::new(RequestBatchReceipt {}))
        }

        async fn upload_capture(
            &self,
            request: Request<CaptureUpload>,
        ) -> Result<Response<CaptureReceipt>, Status> {
            let node = self.authenticate_node(&request)?;
            capture_upload::receive(&self.ctx.report_context(), &node, request.into_inner())
                .await
                .map(Response::new)
        }

        async fn add_predictions(
            &self,
            request: Request<Streaming<AddPredictionsRequest>>,
        ) -> Result<Response<AddPredictionsResponse>, Status> {
            let node = self.authenticate_node(&request)?;
            let (ctx, sender) = (self.ctx.report_context(), PredictionSender::Node(&node));
            predictions::receive(&ctx, sender, request.into_inner()).await.map(Response::new)
        }

        async fn certify_gateway(
            &self,
            request: Request<CertifyGatewayRequest>,
        ) -> Result<Response<CertifyGatewayResponse>, Status> {
            let node = self.authenticate_node(&request)?;
            let caller = ConnectInfo::from_request(&request).map(|info| info.peer_addr.ip());
            let caller =
                caller.ok_or_else(|| Status::internal("the request has no connection info"))?;
            let response = gateway_certificate::issue(&self.ctx, caller, request.get_ref()).await?;
            tracing::info!(%node, host = request.get_ref().host, "gateway certificate issued");
            Ok(Response::new(response))
        }

        async fn renew(
            &self,
            request: Request<RenewRequest>,
        ) -> Result<Response<JoinResponse>, Status> {
            let node = self.identify_node(&request)?;
            let csr_der = request.into_inner().csr_der;
            let response = enrol::reissue_certificate(&self.ctx, node.clone(), &csr_der)?;
            tracing::info!(%node, "certificate renewed");
            Ok(Response::new(response))
        }
    }
);

/// Builds the `Welcome` message, which is sent when a session opens and again when the cluster's
/// addresses change.
pub fn welcome_message(
    replicated: &ReplicatedState,
    cluster: &ClusterIdentity,
    node: &NodeName,
    session: u64,
) -> ToAgent {
    let state = &replicated.local_view().state;
    let welcome = Welcome {
        generation: cluster.generation,
        now_ms: wall_ms(),
        session: session.to_string(),
        heartbeat_ms: HEARTBEAT_MS,
        addresses: cluster.cluster_addresses(state),
        accepts_repeated_hello: true,
        leave_after_s: state.nodes.get(node).and_then(|node| idle_seconds(node)),
    };
    ToAgent { message: Some(to_agent::Message::Welcome(welcome)) }
}

/// A session whose hello was accepted.
struct AcceptedSession {
    node: NodeName,
    session: u64,
    nonce: u64,
    caller: StreamOwner,
    peer_ip: Option<IpAddr>,
    /// The workers for which the agent has any data.
    listed_workers: BTreeSet<WorkerKey>,
    sender: SessionSender,
    incoming: Streaming<FromAgent>,
}

impl AgentService {
    /// Returns the node's open session if it belongs to another process that is currently accepted
    /// as the node.
    fn rival_session(&self, node: &NodeName, nonce: u64) -> Option<SessionHandle> {
        let previous_session = self
            .ctx
            .soft_state
            .session(node)
            .filter(|session_handle| !session_handle.sender.is_closed())?;
        self.clone_detector().has_other_process(node, nonce).then_some(previous_session)
    }

    fn clone_detector(&self) -> MutexGuard<'_, CloneDetector> {
        self.clone_detector.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Applies the hello's worker reports, then starts receiving reports and pushing desired sets.
    async fn start_session(&self, accepted: AcceptedSession, workers: Vec<WorkerReport>) {
        let AcceptedSession {
            node,
            session,
            nonce,
            caller,
            peer_ip,
            listed_workers,
            sender,
            incoming,
        } = accepted;
        self.clone_detector().accept_agent_process(&node, nonce);
        if let Err(error) = ingest::ingest_hello(&self.ctx.report_context(), &node, workers).await {
            // The liveness monitor retries them.
            tracing::warn!(%node, %error, "failed to apply worker reports from hello");
        }

        let lost_workers = logs::workers_with_lost_logs(
            &self.ctx.replicated.local_view().state,
            &node,
            &listed_workers,
        );
        if !lost_workers.is_empty() {
            let sealing = lost_logs::seal_lost_logs(
                self.ctx.report_context(),
                node.clone(),
                lost_workers,
                session,
                sender.clone(),
            );
            drop(task::spawn("session-lost-logs", sealing));
        }

        drop(task::spawn(
            "session-desired",
            push::push_desired(self.ctx.clone(), node.clone(), sender),
        ));
        drop(task::spawn(
            "session-reports",
            receive_agent_reports(self.ctx.clone(), node, session, caller, peer_ip, incoming),
        ));
    }

    /// Records the new session, and cordons the node if two agents are alternating as it.
    async fn detect_cloned_agents(&self, node: &NodeName, process: AgentProcess) {
        let now_ms = self.started_at.elapsed().as_millis() as u64;
        let clones = self.clone_detector().record_session(node, now_ms, process);
        if let Some((first, second)) = clones {
            clone_detection::cordon_cloned_node(&self.ctx, node, &first, &second).await;
        }
    }
}
