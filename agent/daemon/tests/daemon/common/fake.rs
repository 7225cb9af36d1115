//! The gRPC services of the fake coordinator.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use runyard_blobs::BlobStore;
use runyard_proto::agent::agent_server::Agent;
use runyard_proto::agent::enrol_server::Enrol;
use runyard_proto::agent::{
    CacheDone, CacheReport, CertifyGatewayRequest, CertifyGatewayResponse, Channel, CheckDone,
    CheckReport, CheckRequest, DesiredSet, EnterOutput, FromAgent, HeartbeatRequest,
    HeartbeatResponse, Hello, InputPrefetch, JoinRequest, JoinResponse, KeepFilesRequest,
    KeepFilesResponse, KeepPlan, KeepPlanRequest, MeasureRequest, MeasureResponse, RenewRequest,
    Report, SealRequest, SealResponse, SecretsRequest, SecretsResponse, SurveyDone, SurveyReport,
    SurveyRequest, TailChunk, TailDone, TailRequest, ToAgent, TrackRequest, TrackResponse, Welcome,
    WorkerReport, from_agent, to_agent,
};
use runyard_proto::v1::WorkerInput;
use runyard_testkit::within;
use runyard_transport::ca::{AGENT_LIFETIME, Ca};
use runyard_transport::token::JoinToken;
use runyard_transport::{ClientIdentity, ConnectInfo, task};
use runyard_types::{Digest, NodeName};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt as _};
use tonic::{Request, Response, Status, Streaming};

/// The sealed state of a worker's log or metrics channel.
#[derive(Debug, Clone, Default)]
pub(crate) struct SealedTo {
    pub(crate) to: u64,
    pub(crate) complete: bool,
    pub(crate) segments: Vec<Digest>,
}

#[derive(Default)]
struct Inner {
    reports: BTreeMap<String, WorkerReport>,
    /// Each worker's reported phases, in order.
    phases: BTreeMap<String, Vec<i32>>,
    sealed: BTreeMap<(String, i32), SealedTo>,
    /// The hellos that opened a session.
    hellos: Vec<Hello>,
    repeated_hellos: Vec<Hello>,
    devices: Vec<runyard_proto::v1::Device>,
    orphans: Vec<String>,
    /// The `leaving` flag of the latest health report.
    is_leaving: bool,
    beats: u64,
    /// The clock offset from the latest heartbeat.
    clock_ahead_ms: i64,
    /// Whether to fail heartbeats while serving all other requests.
    is_silent: bool,
    tails: BTreeMap<String, Vec<u8>>,
    tails_begun: usize,
    /// Number of upcoming tail RPCs to fail.
    tails_to_lose: u32,
    tails_done: Vec<String>,
    checked: Vec<CheckReport>,
    /// The connections that check reports arrived on, each with whether it leads to a former
    /// leader.
    checked_by: BTreeMap<SocketAddr, bool>,
    surveyed: Vec<SurveyReport>,
    blob_connections: BTreeSet<SocketAddr>,
    desired: DesiredSet,
    /// Lifetime of the certificates issued on join. 0 uses the production default.
    lifetime_s: u64,
    /// The key that each node joined with. The token is rejected for any other key.
    joined: BTreeMap<String, Digest>,
    /// Number of upcoming joins whose response is to be lost.
    joins_to_lose: u32,
    /// The error to return for renewals instead of a certificate.
    no_renewal: Option<Status>,
    renewals: u64,
    /// Expiry times of the certificates that sessions were opened with.
    certificate_ends_ms: Vec<u64>,
    sessions: Vec<mpsc::Sender<Result<ToAgent, Status>>>,
    /// Notified to end all open sessions.
    cut: Arc<tokio::sync::Notify>,
}

/// The fake coordinator's state: the messages that it has received, and its scripted behavior.
pub(crate) struct Heard {
    inner: Mutex<Inner>,
    pub(crate) changed: watch::Sender<u64>,
    /// While set, seal requests for metrics block.
    pub(crate) holds_metrics: watch::Sender<bool>,
    /// While set, incoming tails are not read.
    pub(crate) holds_tails: watch::Sender<bool>,
}

impl Default for Heard {
    fn default() -> Self {
        Self {
            inner: Mutex::default(),
            changed: watch::Sender::new(0),
            holds_metrics: watch::Sender::new(false),
            holds_tails: watch::Sender::new(false),
        }
    }
}

impl Heard {
    fn with<T>(&self, f: impl FnOnce(&mut Inner) -> T) -> T {
        let result = f(&mut self.inner.lock().expect("no panic inside"));
        self.changed.send_modify(|n| *n += 1);
        result
    }
    fn look<T>(&self, f: impl FnOnce(&Inner) -> T) -> T {
        f(&self.inner.lock().expect("no panic inside"))
    }

    pub(crate) fn report(&self, key: &str) -> Option<WorkerReport> {
        self.look(|inner| inner.reports.get(key).cloned())
    }
    pub(crate) fn reports(&self) -> Vec<WorkerReport> {
        self.look(|inner| inner.reports.values().cloned().collect())
    }
    pub(crate) fn phases(&self, key: &str) -> Vec<i32> {
        self.look(|inner| inner.phases.get(key).cloned().unwrap_or_default())
    }
    pub(crate) fn sealed(&self, key: &str, channel: Channel) -> Option<SealedTo> {
        self.look(|inner| inner.sealed.get(&(key.to_owned(), channel as i32)).cloned())
    }
    pub(crate) fn hellos(&self) -> Vec<Hello> {
        self.look(|inner| inner.hellos.clone())
    }
    pub(crate) fn repeated_hellos(&self) -> Vec<Hello> {
        self.look(|inner| inner.repeated_hellos.clone())
    }
    pub(crate) fn devices(&self) -> Vec<runyard_proto::v1::Device> {
        self.look(|inner| inner.devices.clone())
    }
    pub(crate) fn set_lifetime(&self, lifetime: Duration) {
        self.with(|inner| inner.lifetime_s = lifetime.as_secs());
    }
    /// Makes the next join succeed on the coordinator but lose its response.
    pub(crate) fn lose_a_join(&self) {
        self.with(|inner| inner.joins_to_lose += 1);
    }
    pub(crate) fn has_joined(&self, node: &str) -> bool {
        self.look(|inner| inner.joined.contains_key(node))
    }
    /// Sets the error for all further renewals. `None` issues certificates again.
    pub(crate) fn answer_renewals(&self, with: Option<Status>) {
        self.with(|inner| inner.no_renewal = with);
    }
    /// Returns the number of renewal requests received.
    pub(crate) fn renewals(&self) -> u64 {
        self.look(|inner| inner.renewals)
    }
    pub(crate) fn certificate_ends_ms(&self) -> Vec<u64> {
        self.look(|inner| inner.certificate_ends_ms.clone())
    }
    pub(crate) fn orphans(&self) -> Vec<String> {
        self.look(|inner| inner.orphans.clone())
    }
    pub(crate) fn is_leaving(&self) -> bool {
        self.look(|inner| inner.is_leaving)
    }
    pub(crate) fn set_silent(&self, is_silent: bool) {
        self.with(|inner| inner.is_silent = is_silent);
    }
    pub(crate) fn beats(&self) -> u64 {
        self.look(|inner| inner.beats)
    }
    pub(crate) fn clock_ahead_ms(&self) -> i64 {
        self.look(|inner| inner.clock_ahead_ms)
    }
    /// Returns the number of tail RPCs accepted.
    pub(crate) fn tails_begun(&self) -> usize {
        self.look(|inner| inner.tails_begun)
    }
    pub(crate) fn tail(&self, ticket: &str) -> (Vec<u8>, bool) {
        self.look(|inner| {
            let done = inner.tails_done.iter().any(|one| one == ticket);
            (inner.tails.get(ticket).cloned().unwrap_or_default(), done)
        })
    }

    /// Changes the desired set and sends it to every session.
    pub(crate) async fn want(&self, change: impl FnOnce(&mut DesiredSet)) {
        let (set, sessions) = self.with(|inner| {
            inner.desired.generation = 1;
            inner.desired.index += 1;
            change(&mut inner.desired);
            (inner.desired.clone(), inner.sessions.clone())
        });
        self.say(to_agent::Message::Desired(set), sessions).await;
    }

    pub(crate) fn record_blob_request(&self, request: &tonic::Extensions) {
        let info = request.get::<ConnectInfo>().expect("by the listener");
        self.with(|inner| inner.blob_connections.insert(info.peer_addr));
    }

    /// Returns the connections that blob requests have arrived on since the last call.
    pub(crate) fn take_blob_connections(&self) -> BTreeSet<SocketAddr> {
        self.with(|inner| std::mem::take(&mut inner.blob_connections))
    }

    pub(crate) async fn ask_for_prefetch(&self, list: InputPrefetch) {
        let sessions = self.look(|inner| inner.sessions.clone());
        self.say(to_agent::Message::InputPrefetch(list), sessions).await;
    }

    pub(crate) fn lose_tails(&self, calls: u32) {
        self.with(|inner| inner.tails_to_lose = calls);
    }

    pub(crate) async fn ask_for_tail(&self, request: TailRequest) {
        let sessions = self.look(|inner| inner.sessions.clone());
        self.say(to_agent::Message::Tail(request), sessions).await;
    }

    pub(crate) async fn ask_for_checks(&self, ticket: &str) {
        let sessions = self.look(|inner| inner.sessions.clone());
        let request = CheckRequest { ticket: ticket.into(), way: None };
        self.say(to_agent::Message::Check(request), sessions).await;
    }

    pub(crate) fn checked(&self, ticket: &str) -> Option<CheckReport> {
        self.look(|inner| inner.checked.iter().find(|one| one.ticket == ticket).cloned())
    }

    /// Asks the agents to scan a mount, and waits for the first final report.
    pub(crate) async fn survey(&self, request: SurveyRequest) -> SurveyReport {
        let (ticket, sessions) =
            (request.ticket.clone(), self.look(|inner| inner.sessions.clone()));
        self.say(to_agent::Message::Survey(request), sessions).await;
        let mut changed = self.changed.subscribe();
        let is_last = |one: &&SurveyReport| {
            one.ticket == ticket && !(one.digest.is_empty() && one.refused.is_empty())
        };
        loop {
            if let Some(found) = self.look(|inner| inner.surveyed.iter().find(is_last).cloned()) {
                return found;
            }
            within("an answer", super::LONG, changed.changed()).await.expect("its sender is ours");
        }
    }

    async fn say(
        &self,
        message: to_agent::Message,
        sessions: Vec<mpsc::Sender<Result<ToAgent, Status>>>,
    ) {
        for session in sessions {
            let _ = session.send(Ok(ToAgent { message: Some(message.clone()) })).await;
        }
    }

    /// Ends all sessions and forgets the worker reports, as a leader change would.
    pub(crate) fn forget(&self) {
        self.with(|inner| {
            inner.sessions.clear();
            inner.reports.clear();
            inner.checked_by.values_mut().for_each(|is_lost| *is_lost = true);
            inner.cut.notify_waiters();
        });
    }

    fn take(&self, report: Report) {
        self.with(|inner| {
            for worker in report.workers {
                inner.phases.entry(worker.key.clone()).or_default().push(worker.phase);
                inner.reports.insert(worker.key.clone(), worker);
            }
            if !report.devices.is_empty() {
                inner.devices = report.devices;
            }
            inner.orphans.extend(report.orphans);
            if let Some(health) = report.health {
                inner.is_leaving = health.leaving;
            }
        });
    }
}

/// The fake coordinator, which implements the `Enrol` and `Agent` services.
#[derive(Clone)]
pub(crate) struct Fake {
    pub(crate) heard: Arc<Heard>,
    pub(crate) store: Arc<BlobStore>,
    pub(crate) ca: Arc<Ca>,
    pub(crate) token: JoinToken,
    pub(crate) address: String,
}

#[tonic::async_trait]
impl Enrol for Fake {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let request = request.into_inner();
        if request.token_secret != self.token.secret.expose() {
            return Err(Status::permission_denied("the join token is unknown or used"));
        }
        let node = NodeName::new(&request.node).expect("a name");
        let lifetime = match self.heard.look(|inner| inner.lifetime_s) {
            0 => AGENT_LIFETIME,
            seconds => Duration::from_secs(seconds),
        };
        let signed = self.ca.sign_agent(&request.csr_der, &node, SystemTime::now());
        let key = signed.expect("signed").fingerprint;
        let (first, is_lost) = self.heard.with(|inner| {
            let first = *inner.joined.entry(request.node).or_insert(key);
            let left = inner.joins_to_lose.checked_sub(1);
            inner.joins_to_lose = left.unwrap_or(0);
            (first, left.is_some())
        });
        if first != key {
            return Err(Status::permission_denied("the join token was used already"));
        }
        if is_lost {
            return Err(Status::unavailable("the connection broke"));
        }
        Ok(Response::new(self.sign(&request.csr_der, &node, lifetime)))
    }
}

impl Fake {
    fn sign(&self, csr_der: &[u8], node: &NodeName, lifetime: Duration) -> JoinResponse {
        let signed = self.ca.sign_agent_with_lifetime(csr_der, node, SystemTime::now(), lifetime);
        JoinResponse {
            certificate_der: signed.expect("signed").certificate.to_vec().into(),
            ca_der: self.ca.certificate().to_vec().into(),
            node: node.to_string(),
            group: "test".into(),
            generation: 1,
            addresses: vec![self.address.clone()],
            ..JoinResponse::default()
        }
    }
}

type Answers = Pin<Box<dyn Stream<Item = Result<ToAgent, Status>> + Send>>;

#[tonic::async_trait]
impl Agent for Fake {
    type SessionStream = Answers;
    type EnterStream = ReceiverStream<Result<WorkerInput, Status>>;
    type TrackStream = ReceiverStream<Result<TrackResponse, Status>>;

    async fn session(
        &self,
        request: Request<Streaming<FromAgent>>,
    ) -> Result<Response<Answers>, Status> {
        let info = ConnectInfo::from_request(&request).expect("by the listener");
        if !matches!(info.identity, ClientIdentity::Agent { .. }) {
            return Err(Status::unauthenticated("this certificate is over"));
        }
        let certificate_end_ms = info.not_after_ms.expect("an agent shows a certificate");
        let mut incoming = request.into_inner();
        let first = incoming.next().await.expect("a hello")?.message;
        let Some(from_agent::Message::Hello(hello)) = first else { panic!("a hello comes first") };
        let (send, receive) = mpsc::channel(32);
        let set = self.heard.with(|inner| {
            inner.hellos.push(hello);
            inner.certificate_ends_ms.push(certificate_end_ms);
            inner.sessions.push(send.clone());
            inner.desired.clone()
        });
        let welcome = Welcome {
            session: "s".into(),
            heartbeat_ms: 100,
            generation: 1,
            accepts_repeated_hello: true,
            ..Welcome::default()
        };
        for message in [to_agent::Message::Welcome(welcome), to_agent::Message::Desired(set)] {
            send.send(Ok(ToAgent { message: Some(message) })).await.expect("room");
        }
        let heard = self.heard.clone();
        let cut = heard.look(|inner| inner.cut.clone());
        drop(task::spawn("fake-session", async move {
            let reading = async {
                while let Some(Ok(message)) = incoming.next().await {
                    match message.message.expect("a known message") {
                        from_agent::Message::Report(report) => heard.take(report),
                        from_agent::Message::Hello(hello) => {
                            heard.with(|inner| inner.repeated_hellos.push(hello))
                        }
                    }
                }
            };
            tokio::select! {
                () = reading => {}
                () = cut.notified() => drop(send.send(Err(Status::unavailable("cut"))).await),
            }
        }));
        Ok(Response::new(Box::pin(ReceiverStream::new(receive))))
    }

    async fn heartbeat(
        &self,
        request: Request<HeartbeatRequest>,
    ) -> Result<Response<HeartbeatResponse>, Status> {
        let HeartbeatRequest { sent_boottime_ms, clock_ahead_ms, .. } = request.into_inner();
        let is_silent = self.heard.with(|inner| {
            inner.beats += 1;
            inner.clock_ahead_ms = clock_ahead_ms;
            inner.is_silent
        });
        if is_silent {
            return Err(Status::unavailable("no quorum"));
        }
        // The fake coordinator's clock is an hour behind.
        let now_ms = runyard_support::wall_ms() - 3_600_000;
        Ok(Response::new(HeartbeatResponse { sent_boottime_ms, known: true, now_ms }))
    }

    async fn plan_kept_files(
        &self,
        _request: Request<KeepPlanRequest>,
    ) -> Result<Response<KeepPlan>, Status> {
        Ok(Response::new(KeepPlan { is_expected: false, ..KeepPlan::default() }))
    }

    async fn keep_files(
        &self,
        _request: Request<KeepFilesRequest>,
    ) -> Result<Response<KeepFilesResponse>, Status> {
        Err(Status::invalid_argument("no files are expected"))
    }

    async fn seal(&self, request: Request<SealRequest>) -> Result<Response<SealResponse>, Status> {
        let request = request.into_inner();
        if request.channel == Channel::Metrics as i32 {
            let mut holds = self.heard.holds_metrics.subscribe();
            holds.wait_for(|holds| !holds).await.expect("its sender is ours");
        }
        self.heard.with(|inner| {
            let sealed = inner.sealed.entry((request.worker, request.channel)).or_default();
            if request.to <= sealed.to && (sealed.complete || !request.last) {
                return Ok(Response::new(SealResponse { sealed_to: sealed.to }));
            }
            if request.from != sealed.to || sealed.complete {
                return Err(Status::failed_precondition("it does not follow"));
            }
            if request.to > request.from {
                let digest = Digest::from_slice(&request.segment).expect("a digest");
                let missing = self.store.find_missing(&super::project(), &[digest]);
                assert!(missing.is_empty(), "sealed before it was stored");
                sealed.segments.push(digest);
            }
            sealed.to = request.to;
            sealed.complete |= request.last;
            Ok(Response::new(SealResponse { sealed_to: sealed.to }))
        })
    }

    async fn tail(
        &self,
        request: Request<Streaming<TailChunk>>,
    ) -> Result<Response<TailDone>, Status> {
        let mut chunks = request.into_inner();
        if self.heard.look(|inner| inner.tails_to_lose > 0) {
            self.heard.with(|inner| inner.tails_to_lose -= 1);
            return Err(Status::unavailable("it went to a leader that was lost"));
        }
        self.heard.with(|inner| inner.tails_begun += 1);
        let mut holds = self.heard.holds_tails.subscribe();
        holds.wait_for(|holds| !holds).await.expect("its sender is ours");
        let mut ticket = String::new();
        while let Some(Ok(chunk)) = chunks.next().await {
            ticket.clone_from(&chunk.ticket);
            let Some(part) = chunk.part else { continue };
            self.heard.with(|inner| {
                let bytes = inner.tails.entry(chunk.ticket).or_default();
                bytes.extend_from_slice(&part.data);
            });
        }
        self.heard.with(|inner| inner.tails_done.push(ticket));
        Ok(Response::new(TailDone {}))
    }

    async fn checked(&self, request: Request<CheckReport>) -> Result<Response<CheckDone>, Status> {
        let by = ConnectInfo::from_request(&request).expect("by the listener").peer_addr;
        if self.heard.with(|inner| *inner.checked_by.entry(by).or_default()) {
            return Err(Status::unavailable("it went to a leader that was lost"));
        }
        self.heard.with(|inner| inner.checked.push(request.into_inner()));
        Ok(Response::new(CheckDone::default()))
    }

    async fn measure(
        &self,
        request: Request<MeasureRequest>,
    ) -> Result<Response<MeasureResponse>, Status> {
        let bytes = request.get_ref().answer_bytes as usize;
        Ok(Response::new(MeasureResponse { payload: vec![0; bytes].into() }))
    }

    async fn cached(&self, _: Request<CacheReport>) -> Result<Response<CacheDone>, Status> {
        Err(Status::cancelled("nobody asked for it"))
    }

    async fn surveyed(
        &self,
        request: Request<SurveyReport>,
    ) -> Result<Response<SurveyDone>, Status> {
        self.heard.with(|inner| inner.surveyed.push(request.into_inner()));
        Ok(Response::new(SurveyDone::default()))
    }

    async fn enter(
        &self,
        _: Request<Streaming<EnterOutput>>,
    ) -> Result<Response<Self::EnterStream>, Status> {
        Err(Status::cancelled("nobody asked for it"))
    }

    async fn track(
        &self,
        _: Request<Streaming<TrackRequest>>,
    ) -> Result<Response<Self::TrackStream>, Status> {
        Err(Status::unimplemented("Track"))
    }

    async fn secrets(
        &self,
        _: Request<SecretsRequest>,
    ) -> Result<Response<SecretsResponse>, Status> {
        Err(Status::failed_precondition("this group has no secrets"))
    }

    async fn record_requests(
        &self,
        _: Request<runyard_proto::agent::RequestBatch>,
    ) -> Result<Response<runyard_proto::agent::RequestBatchReceipt>, Status> {
        Ok(Response::new(Default::default()))
    }

    async fn upload_capture(
        &self,
        _: Request<runyard_proto::agent::CaptureUpload>,
    ) -> Result<Response<runyard_proto::agent::CaptureReceipt>, Status> {
        Err(Status::unimplemented("this cluster captures nothing"))
    }

    async fn add_predictions(
        &self,
        _: Request<Streaming<runyard_proto::v1::AddPredictionsRequest>>,
    ) -> Result<Response<runyard_proto::v1::AddPredictionsResponse>, Status> {
        Err(Status::unimplemented("this cluster captures nothing"))
    }

    async fn certify_gateway(
        &self,
        _: Request<CertifyGatewayRequest>,
    ) -> Result<Response<CertifyGatewayResponse>, Status> {
        Err(Status::unimplemented("this cluster certifies no gateway"))
    }

    async fn renew(
        &self,
        request: Request<RenewRequest>,
    ) -> Result<Response<JoinResponse>, Status> {
        let info = ConnectInfo::from_request(&request).expect("by the listener").clone();
        let refused = self.heard.with(|inner| {
            inner.renewals += 1;
            inner.no_renewal.clone()
        });
        if let Some(status) = refused {
            return Err(status);
        }
        let (ClientIdentity::Agent { node, .. } | ClientIdentity::ExpiredAgent { node, .. }) =
            info.identity
        else {
            return Err(Status::unauthenticated("no certificate"));
        };
        Ok(Response::new(self.sign(&request.get_ref().csr_der, &node, AGENT_LIFETIME)))
    }
}
