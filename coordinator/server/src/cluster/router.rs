//! Routes each request: serves it locally if this peer is the leader, and otherwise forwards it to
//! the leader.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::Router;
use axum::body::Body;
use axum::http::{Request, Response};
use runyard_consensus::{CoreStatus, RaftRole};
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;
use runyard_transport::{ClientIdentity, ConnectInfo};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use super::admin::quorum_loss_message;
use super::context::ClusterContext;
use super::follower_reads::FollowerReads;
use super::forward::LeaderForwarder;
use super::forwarded_caller;
use super::membership::has_left;
use super::raft_transport::PeerTransport;
use super::removed_members::{self, PeerRemovalRequest};
use super::scoped_response::{is_grpc, refused, unavailable, unavailable_not_executed, until};
use crate::admission::AdmissionControl;
use crate::admission::disks::DiskMonitor;
use crate::admission::readiness::readiness;
use crate::http_error::refuse;
use crate::mlflow_error::from_router_error;
use crate::mlflow_policy;
use crate::rpc_policy::gives_back;

/// The current leader, as last reported by Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct LeaderInfo {
    pub(crate) term: u64,
    pub(crate) peer: Option<u64>,
    pub(crate) is_own: bool,
}

impl From<&CoreStatus> for LeaderInfo {
    fn from(status: &CoreStatus) -> Self {
        let peer = status.leader.map(|peer| peer.0);
        Self { term: status.term, peer, is_own: status.role == RaftRole::Leader }
    }
}

/// Where requests are currently sent.
#[derive(Clone)]
pub(crate) enum RequestRoute {
    /// This peer is the leader.
    Local(Router),
    /// Another peer is the leader.
    Forward(u64),
    /// There is no leader, or the leader is not ready yet.
    Unavailable(&'static str),
}

impl std::fmt::Debug for RequestRoute {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Local(_) => f.write_str("Leads"),
            Self::Forward(peer) => write!(f, "Follows({peer:016x})"),
            Self::Unavailable(why) => write!(f, "Waits({why})"),
        }
    }
}

/// Dispatches every request according to the current route.
#[derive(Debug, Clone)]
pub(crate) struct LeaderRouter {
    /// The current route, and the token that cancels the requests started under it.
    seat: Arc<ArcSwap<(RequestRoute, CancellationToken)>>,
    forwarder: LeaderForwarder,
    links: PeerTransport,
    reads: FollowerReads,
    replicated: ReplicatedState,
    admission: Arc<AdmissionControl>,
    disks: Arc<DiskMonitor>,
    group: Arc<ClusterIdentity>,
    /// Permits for requests that are waiting for a leader.
    places: Arc<Semaphore>,
}

/// How long a request waits for a new leader. This is better than rejecting it, because the client
/// would retry too early or too late.
const NEXT_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for the listener to close the connections of clients that can fail over.
const DISCONNECT_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of requests waiting for a leader. Further ones do not wait.
const WAITING_MAX: usize = 8_192;

impl LeaderRouter {
    pub(crate) fn new(links: PeerTransport, reads: FollowerReads, ctx: &ClusterContext) -> Self {
        let seat = (
            RequestRoute::Unavailable("the coordinator is starting; try again"),
            CancellationToken::new(),
        );
        Self {
            seat: Arc::new(ArcSwap::from_pointee(seat)),
            forwarder: LeaderForwarder::new(links.clone()),
            links,
            reads,
            replicated: ctx.replicated.clone(),
            admission: Arc::clone(&ctx.admission),
            disks: Arc::clone(&ctx.disks),
            group: Arc::clone(&ctx.group),
            places: Arc::new(Semaphore::new(WAITING_MAX)),
        }
    }

    /// Switches to a new route, cancelling the requests started under the previous one.
    pub(crate) fn take(&self, seat: RequestRoute) {
        tracing::info!(?seat, "request routing changed");
        let before = self.seat.swap(Arc::new((seat, CancellationToken::new())));
        before.1.cancel();
    }

    /// Returns the service for both the client port and the peer port, on which forwarded requests
    /// arrive.
    pub(crate) fn router(&self) -> Router {
        let switch = Arc::new(self.clone());
        Router::new().fallback_service(tower::service_fn(move |request: Request<Body>| {
            let switch = Arc::clone(&switch);
            let is_mlflow = mlflow_policy::split_project(request.uri().path()).is_some();
            async move {
                let response = switch.answer(request).await;
                Ok::<_, Infallible>(if is_mlflow { from_router_error(response) } else { response })
            }
        }))
    }

    async fn answer(&self, mut request: Request<Body>) -> Response<Body> {
        let is_grpc = is_grpc(request.headers());
        let info = request.extensions().get::<ConnectInfo>();
        let by = match info.map(|info| &info.identity) {
            Some(ClientIdentity::Peer { id, .. }) => Some(*id),
            _ => None,
        };
        let is_user = matches!(info.map(|info| &info.identity), Some(ClientIdentity::Anonymous));
        let is_handed_on = by.is_some();
        let read = match by {
            Some(id) if has_left(&self.replicated, id) => Err(removed_members::refusal(
                "the coordinator that received the request has left the cluster".into(),
            )),
            Some(_) => forwarded_caller::read(&mut request),
            None => {
                forwarded_caller::clear(&mut request);
                Ok(())
            }
        };
        if let Err(status) = read {
            return refused(is_grpc, &status);
        }
        match request.uri().path() {
            // Health probes describe this peer, so they are never forwarded.
            "/healthz" => return Response::new(Body::from("ok\n")),
            "/readyz" => {
                return match readiness(&self.replicated.status(), &self.disks, &self.group) {
                    Ok(words) => Response::new(Body::from(words)),
                    Err(reason) => unavailable(false, reason.trim_end()),
                };
            }
            _ => {}
        }
        let mut removal = None;
        let leads = matches!(self.seat.load().0, RequestRoute::Local(_));
        if !is_handed_on && !leads {
            // Forwarding uses memory here too. Agents are exempt from the check.
            if is_user
                && !gives_back(request.uri().path())
                && let Err(status) = self.admission.check_memory()
            {
                return if is_grpc { status.into_http() } else { refuse(status) };
            }
            removal = PeerRemovalRequest::read(&mut request).await;
            // A removed peer must not serve even stale reads, because its state may never advance.
            if let Some(removed_member_response) =
                self.removed_member_response(removal.as_ref(), is_grpc).await
            {
                return removed_member_response;
            }
            request = match self.reads.answer(request).await {
                Ok(response) => return response,
                Err(request) => request,
            };
        }
        let seat = self.settled().await;
        let (seat, over) = (&seat.0, &seat.1);
        match seat {
            RequestRoute::Local(router) => {
                let answer = router.clone().oneshot(request);
                tokio::select! {
                    // On cancellation the handler is dropped, as if the client had disconnected.
                    answer = answer => match answer {
                        Ok(response) => until(response, over),
                        Err(never) => match never {},
                    },
                    () = over.cancelled() => {
                        unavailable(is_grpc, "the leader has changed; try again")
                    }
                }
            }
            // Never forward twice: two peers that each think the other is the leader would pass the
            // request back and forth.
            RequestRoute::Forward(_) if is_handed_on => unavailable_not_executed(
                is_grpc,
                "this coordinator is no longer the leader; try again",
            ),
            RequestRoute::Forward(leader) => {
                let response = self.forwarder.forward(*leader, request, over).await;
                if removed_members::is_refusal(response.headers()) {
                    self.links.note_left();
                }
                // A removal request may have failed because the removal itself cut the connection.
                match response.headers().contains_key("grpc-status") {
                    true => self
                        .removed_member_response(removal.as_ref(), is_grpc)
                        .await
                        .unwrap_or(response),
                    false => response,
                }
            }
            RequestRoute::Unavailable(why) if is_handed_on => {
                unavailable_not_executed(is_grpc, why)
            }
            RequestRoute::Unavailable(why) => {
                let removed_member_response =
                    self.removed_member_response(removal.as_ref(), is_grpc).await;
                removed_member_response.unwrap_or_else(|| {
                    unavailable_not_executed(
                        is_grpc,
                        quorum_loss_message(&self.replicated).as_deref().unwrap_or(why),
                    )
                })
            }
        }
    }

    /// Returns the current route. If there is no leader, first waits briefly for a new one.
    async fn settled(&self) -> Arc<(RequestRoute, CancellationToken)> {
        let (give_up, mut place) = (Instant::now() + NEXT_LEADER_TIMEOUT, None);
        loop {
            let seat = self.seat.load_full();
            let is_vacant = match seat.0 {
                RequestRoute::Local(_) => false,
                RequestRoute::Forward(leader) => self.links.is_gone(leader),
                RequestRoute::Unavailable(_) => true,
            };
            if !is_vacant {
                return seat;
            }
            place = place.or_else(|| self.places.try_acquire().ok());
            if place.is_none() {
                return seat;
            }
            tokio::select! {
                // All branches are cancel-safe.
                () = seat.1.cancelled() => {}
                () = self.links.left().cancelled() => return seat,
                () = sleep_until(give_up) => return seat,
            }
        }
    }

    /// Responds locally if the request asks for a removal that is already complete, or if this peer
    /// itself was removed.
    async fn removed_member_response(
        &self,
        removal: Option<&PeerRemovalRequest>,
        is_grpc: bool,
    ) -> Option<Response<Body>> {
        let own = self.links.own().peer;
        let has_left = |peer| {
            has_left(&self.replicated, peer) || (peer == own && self.links.left().is_cancelled())
        };
        match removal {
            Some(removal) if has_left(removal.peer) => {
                Some(self.reads.ask(removal.as_status()).await)
            }
            _ if has_left(own) => {
                // Delay the error so that the listener can first close the connections of
                // multi-endpoint clients. They then retry on another coordinator.
                self.links.note_left();
                sleep(DISCONNECT_DELAY).await;
                Some(refused(
                    is_grpc,
                    &removed_members::elsewhere(&self.replicated.local_view().state, own),
                ))
            }
            _ => None,
        }
    }
}

/// How long to wait for another peer to take over before this one stops.
const HAND_OVER_MAX: Duration = Duration::from_secs(3);
/// Retry interval for the leadership transfer. Raft may briefly know of no live peer.
const HAND_OVER_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Transfers leadership to another peer, if possible, before shutdown.
pub(crate) async fn hand_over(
    replicated: &ReplicatedState,
    leader: &mut watch::Receiver<LeaderInfo>,
) {
    let others = replicated.status().members.voters.len() > 1;
    if !others || !leader.borrow().is_own {
        return;
    }
    let give_up = tokio::time::Instant::now() + HAND_OVER_MAX;
    // If consensus has stopped, the others miss its heartbeats and elect a leader anyway.
    while tokio::time::Instant::now() < give_up && !replicated.status().stopped {
        replicated.consensus().hand_over();
        // A leader that has just stepped down does not know its successor yet, so wait for both.
        let led = leader.wait_for(|now| !now.is_own && now.peer.is_some());
        match tokio::time::timeout(HAND_OVER_RETRY_INTERVAL, led).await {
            Ok(Ok(now)) => {
                let peer = now.peer.unwrap_or_default();
                let peer = format_args!("{peer:016x}");
                tracing::info!(%peer, "leadership transferred; ready to stop");
                return;
            }
            // Consensus has stopped, so there is nothing to wait for.
            Ok(Err(_)) => return,
            Err(_) => {}
        }
    }
    tracing::warn!("failed to transfer leadership: no other coordinator took over");
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::time::SystemTime;

    use http_body_util::BodyExt as _;
    use runyard_consensus::PeerId;
    use runyard_transport::ca::Ca;

    use super::*;
    use crate::cluster::follower_reads::STALE;
    use crate::cluster::handshake::LocalPeer;
    use crate::context::ServerContext;
    use crate::startup::routes;
    use crate::testing::{TestServer, coordinator};

    /// Returns the router of one of two peers, which has never heard from the other.
    async fn switch() -> (LeaderRouter, tempfile::TempDir) {
        let (ctx, dir) = coordinator(vec![PeerId(1), PeerId(2)]).await;
        (build_leader_router(&ctx, dir.path()), dir)
    }

    fn build_leader_router(ctx: &ServerContext, dir: &Path) -> LeaderRouter {
        let own = LocalPeer { group: 7, generation: 1, peer: 1, address: String::new() };
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let identity = ca.issue_peer(own.peer, SystemTime::now()).expect("issued");
        let links = PeerTransport::new(own, identity, dir);
        LeaderRouter::new(links, routes::follower_reads(ctx), &ctx.cluster_context())
    }

    fn call() -> Request<Body> {
        let call = Request::post("/runyard.v1.Runs/Submit");
        call.header("content-type", "application/grpc").body(Body::empty()).expect("a request")
    }

    #[tokio::test]
    async fn f12_request_without_leader_waits_for_next_leader() {
        let (switch, _dir) = switch().await;
        for before in [RequestRoute::Unavailable("nobody leads"), RequestRoute::Forward(2)] {
            switch.take(before);
            // The leader's exit is detected before a new leader is elected.
            switch.links.record_peer_exit(2);
            let next = async {
                switch.take(RequestRoute::Unavailable("this one takes over"));
                tokio::task::yield_now().await;
                switch.take(RequestRoute::Local(Router::new().fallback(async || "led")));
            };
            // Poll the request first.
            let (answer, ()) = tokio::join!(biased; switch.answer(call()), next);
            let answer = answer.into_body().collect().await.expect("an answer").to_bytes();
            assert_eq!(answer, "led");
        }
    }

    #[tokio::test]
    async fn metrics_are_served_locally_regardless_of_leader_and_require_token() {
        let (stage, dir) = (TestServer::new().await, tempfile::tempdir().expect("a folder"));
        let switch = build_leader_router(&stage.ctx, dir.path());
        let ask = async |token: &str| {
            let call = Request::get("/metrics").header("authorization", format!("Bearer {token}"));
            switch.answer(call.body(Body::empty()).expect("a request")).await
        };
        // The leader does not respond.
        for seat in [RequestRoute::Forward(2), RequestRoute::Unavailable("nobody leads")] {
            switch.take(seat);
            let told = ask(&stage.token).await;
            assert_eq!(told.status(), 200);
            let told = told.into_body().collect().await.expect("an answer").to_bytes();
            assert!(String::from_utf8_lossy(&told).contains("runyard_raft_applied_index"));
            assert_eq!(ask("runyard_0_0").await.status(), 401);
        }
    }

    #[tokio::test]
    async fn mlflow_client_without_leader_gets_its_own_error_form_and_may_retry() {
        let (switch, _dir) = switch().await;
        let call = Request::post("/mlflow/vision/api/2.0/mlflow/runs/create").body(Body::empty());
        let answer = switch.router().oneshot(call.expect("a request")).await.expect("it answers");
        let answer = crate::testing::TestResponse::of(answer).await;
        assert_eq!(answer.status, 429);
        assert_eq!(answer.json()["error_code"], "TEMPORARILY_UNAVAILABLE");
    }

    #[tokio::test]
    async fn f18_removed_peer_rejects_requests_immediately() {
        let (switch, _dir) = switch().await;
        switch.links.note_left();
        let mut stale = Request::post("/runyard.v1.Runs/List").body(Body::empty()).expect("a call");
        stale.headers_mut().insert("content-type", "application/grpc".parse().expect("a value"));
        stale.headers_mut().insert(STALE, "1".parse().expect("a value"));
        for call in [call(), stale] {
            let answer = switch.answer(call).await;
            assert_eq!(answer.headers()["grpc-status"], "9", "a failed precondition");
        }
    }
}
