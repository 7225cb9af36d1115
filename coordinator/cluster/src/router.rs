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
use runyard_mlflow::error::from_router_error;
use runyard_mlflow::policy as mlflow_policy;
use runyard_pki::identity::ClusterIdentity;
use runyard_replication::ReplicatedState;
use runyard_requests::admission::AdmissionControl;
use runyard_requests::http_error::status_response;
use runyard_requests::rpc_policy::is_exempt_from_memory_limit;
use runyard_transport::{ClientIdentity, ConnectInfo};
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

use crate::admin::quorum_loss_message;
use crate::context::ClusterContext;
use crate::follower_reads::FollowerReads;
use crate::forward::LeaderForwarder;
use crate::forwarded_caller;
use crate::local_health::disks::DiskMonitor;
use crate::local_health::readiness::readiness;
use crate::membership::has_left;
use crate::raft_transport::PeerTransport;
use crate::removed_members::{self, PeerRemovalRequest};
use crate::scoped_response::{
    end_on_cancel, is_grpc, refusal_response, unavailable, unavailable_not_executed,
};

/// The current leader, as last reported by Raft.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LeaderInfo {
    pub term: u64,
    pub peer: Option<u64>,
    pub is_local: bool,
}

impl From<&CoreStatus> for LeaderInfo {
    fn from(status: &CoreStatus) -> Self {
        let peer = status.leader.map(|peer| peer.0);
        Self { term: status.term, peer, is_local: status.role == RaftRole::Leader }
    }
}

/// Where requests are currently sent.
#[derive(Clone)]
pub enum RequestRoute {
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
            Self::Unavailable(reason) => write!(f, "Waits({reason})"),
        }
    }
}

/// Dispatches every request according to the current route.
#[derive(Debug, Clone)]
pub struct LeaderRouter {
    /// The current route, and the token that cancels the requests started under it.
    route: Arc<ArcSwap<(RequestRoute, CancellationToken)>>,
    forwarder: LeaderForwarder,
    transport: PeerTransport,
    reads: FollowerReads,
    replicated: ReplicatedState,
    admission: Arc<AdmissionControl>,
    disks: Arc<DiskMonitor>,
    identity: Arc<ClusterIdentity>,
    /// Permits for requests that are waiting for a leader.
    waiting_permits: Arc<Semaphore>,
}

/// How long a request waits for a new leader. This is better than rejecting it, because the client
/// would retry too early or too late.
const NEXT_LEADER_TIMEOUT: Duration = Duration::from_secs(1);
/// Time allowed for the listener to close the connections of clients that can fail over.
const DISCONNECT_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of requests waiting for a leader. Further ones do not wait.
const WAITING_REQUESTS_MAX: usize = 8_192;

impl LeaderRouter {
    pub fn new(transport: PeerTransport, reads: FollowerReads, ctx: &ClusterContext) -> Self {
        let route = (
            RequestRoute::Unavailable("the coordinator is starting; try again"),
            CancellationToken::new(),
        );
        Self {
            route: Arc::new(ArcSwap::from_pointee(route)),
            forwarder: LeaderForwarder::new(transport.clone()),
            transport,
            reads,
            replicated: ctx.replicated.clone(),
            admission: Arc::clone(&ctx.admission),
            disks: Arc::clone(&ctx.disks),
            identity: Arc::clone(&ctx.identity),
            waiting_permits: Arc::new(Semaphore::new(WAITING_REQUESTS_MAX)),
        }
    }

    /// Switches to a new route, cancelling the requests started under the previous one.
    pub fn set_route(&self, route: RequestRoute) {
        tracing::info!(seat = ?route, "request routing changed");
        let previous = self.route.swap(Arc::new((route, CancellationToken::new())));
        let (_, route_ended) = &*previous;
        route_ended.cancel();
    }

    /// Returns the service for both the client port and the peer port, on which forwarded requests
    /// arrive.
    pub fn router(&self) -> Router {
        let leader_router = Arc::new(self.clone());
        Router::new().fallback_service(tower::service_fn(move |request: Request<Body>| {
            let leader_router = Arc::clone(&leader_router);
            let is_mlflow = mlflow_policy::split_project(request.uri().path()).is_some();
            async move {
                let response = leader_router.handle(request).await;
                Ok::<_, Infallible>(if is_mlflow { from_router_error(response) } else { response })
            }
        }))
    }

    async fn handle(&self, mut request: Request<Body>) -> Response<Body> {
        let is_grpc = is_grpc(request.headers());
        let info = request.extensions().get::<ConnectInfo>();
        let forwarding_peer = match info.map(|info| &info.identity) {
            Some(ClientIdentity::Peer { id, .. }) => Some(*id),
            _ => None,
        };
        let is_user = matches!(info.map(|info| &info.identity), Some(ClientIdentity::Anonymous));
        let is_forwarded = forwarding_peer.is_some();

        let caller_result = match forwarding_peer {
            Some(id) if has_left(&self.replicated, id) => Err(removed_members::refusal(
                "the coordinator that received the request has left the cluster".into(),
            )),
            Some(_) => forwarded_caller::read(&mut request),
            None => {
                forwarded_caller::clear(&mut request);
                Ok(())
            }
        };
        if let Err(status) = caller_result {
            return refusal_response(is_grpc, &status);
        }

        match request.uri().path() {
            // Health probes describe this peer, so they are never forwarded.
            "/healthz" => return Response::new(Body::from("ok\n")),
            "/readyz" => {
                return match readiness(&self.replicated.raft_status(), &self.disks, &self.identity)
                {
                    Ok(body) => Response::new(Body::from(body)),
                    Err(reason) => unavailable(false, reason.trim_end()),
                };
            }
            _ => {}
        }

        let mut removal = None;
        let is_leader = matches!(self.route.load().0, RequestRoute::Local(_));
        if !is_forwarded && !is_leader {
            // Forwarding uses memory here too. Agents are exempt from the check.
            if is_user
                && !is_exempt_from_memory_limit(request.uri().path())
                && let Err(status) = self.admission.check_memory()
            {
                return if is_grpc { status.into_http() } else { status_response(status) };
            }

            removal = PeerRemovalRequest::read(&mut request).await;
            // A removed peer must not serve even stale reads, because its state may never advance.
            if let Some(removed_member_response) =
                self.removed_member_response(removal.as_ref(), is_grpc).await
            {
                return removed_member_response;
            }
            request = match self.reads.try_serve(request).await {
                Ok(response) => return response,
                Err(request) => request,
            };
        }

        self.dispatch(request, is_forwarded, removal).await
    }

    /// Serves or forwards a request that only the leader can answer.
    async fn dispatch(
        &self,
        request: Request<Body>,
        is_forwarded: bool,
        removal: Option<PeerRemovalRequest>,
    ) -> Response<Body> {
        let is_grpc = is_grpc(request.headers());
        let current = self.wait_for_route().await;
        let (route, route_ended) = &*current;

        match route {
            RequestRoute::Local(router) => {
                let handler = router.clone().oneshot(request);
                tokio::select! {
                    // On cancellation the handler is dropped, as if the client had disconnected.
                    result = handler => match result {
                        Ok(response) => end_on_cancel(response, route_ended),
                        Err(never) => match never {},
                    },
                    () = route_ended.cancelled() => {
                        unavailable(is_grpc, "the leader has changed; try again")
                    }
                }
            }
            // Never forward twice: two peers that each think the other is the leader would pass the
            // request back and forth.
            RequestRoute::Forward(_) if is_forwarded => unavailable_not_executed(
                is_grpc,
                "this coordinator is no longer the leader; try again",
            ),
            RequestRoute::Forward(leader) => {
                let response = self.forwarder.forward(*leader, request, route_ended).await;
                if removed_members::is_refusal(response.headers()) {
                    self.transport.record_removal();
                }
                // A removal request may have failed because the removal itself cut the connection.
                if response.headers().contains_key("grpc-status") {
                    self.removed_member_response(removal.as_ref(), is_grpc)
                        .await
                        .unwrap_or(response)
                } else {
                    response
                }
            }
            RequestRoute::Unavailable(reason) if is_forwarded => {
                unavailable_not_executed(is_grpc, reason)
            }
            RequestRoute::Unavailable(reason) => {
                let removed_member_response =
                    self.removed_member_response(removal.as_ref(), is_grpc).await;
                removed_member_response.unwrap_or_else(|| {
                    unavailable_not_executed(
                        is_grpc,
                        quorum_loss_message(&self.replicated).as_deref().unwrap_or(reason),
                    )
                })
            }
        }
    }

    /// Returns the current route. If there is no leader, first waits briefly for a new one.
    async fn wait_for_route(&self) -> Arc<(RequestRoute, CancellationToken)> {
        let deadline = Instant::now() + NEXT_LEADER_TIMEOUT;
        let mut permit = None;
        loop {
            let route = self.route.load_full();
            let is_leaderless = match route.0 {
                RequestRoute::Local(_) => false,
                RequestRoute::Forward(leader) => self.transport.has_exited(leader),
                RequestRoute::Unavailable(_) => true,
            };
            if !is_leaderless {
                return route;
            }

            permit = permit.or_else(|| self.waiting_permits.try_acquire().ok());
            if permit.is_none() {
                return route;
            }
            tokio::select! {
                // All branches are cancel-safe.
                () = route.1.cancelled() => {}
                () = self.transport.removal_signal().cancelled() => return route,
                () = sleep_until(deadline) => return route,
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
        let local_id = self.transport.local_peer().peer;
        let has_left = |peer| {
            has_left(&self.replicated, peer)
                || (peer == local_id && self.transport.removal_signal().is_cancelled())
        };

        match removal {
            Some(removal) if has_left(removal.peer) => {
                Some(self.reads.serve_from_local_state(removal.to_status_request()).await)
            }
            _ if has_left(local_id) => {
                // Delay the error so that the listener can first close the connections of
                // multi-endpoint clients. They then retry on another coordinator.
                self.transport.record_removal();
                sleep(DISCONNECT_DELAY).await;
                Some(refusal_response(
                    is_grpc,
                    &removed_members::use_another_coordinator_error(
                        &self.replicated.local_view().state,
                        local_id,
                    ),
                ))
            }
            _ => None,
        }
    }
}

/// How long to wait for another peer to take over before this one stops.
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(3);
/// Retry interval for the leadership transfer. Raft may briefly know of no live peer.
const HAND_OVER_RETRY_INTERVAL: Duration = Duration::from_millis(300);

/// Transfers leadership to another peer, if possible, before shutdown.
pub async fn hand_over_leadership(
    replicated: &ReplicatedState,
    leader: &mut watch::Receiver<LeaderInfo>,
) {
    let has_other_voters = replicated.raft_status().members.voters.len() > 1;
    if !has_other_voters || !leader.borrow().is_local {
        return;
    }

    let deadline = tokio::time::Instant::now() + HAND_OVER_TIMEOUT;
    // If consensus has stopped, the others miss its heartbeats and elect a leader anyway.
    while tokio::time::Instant::now() < deadline && !replicated.raft_status().stopped {
        replicated.consensus().transfer_leadership();
        // A leader that has just stepped down does not know its successor yet, so wait for both.
        let successor_known =
            leader.wait_for(|leader_info| !leader_info.is_local && leader_info.peer.is_some());
        match tokio::time::timeout(HAND_OVER_RETRY_INTERVAL, successor_known).await {
            Ok(Ok(leader_info)) => {
                let peer = leader_info.peer.unwrap_or_default();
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
    use std::time::SystemTime;

    use http_body_util::BodyExt as _;
    use runyard_consensus::PeerId;
    use runyard_transport::ca::Ca;

    use super::*;
    use crate::follower_reads::STALE_READ_HEADER;
    use crate::handshake::LocalPeer;
    use crate::testing::TestPeer;

    /// Returns the router of one of two peers, which has never heard from the other.
    async fn switch() -> (LeaderRouter, tempfile::TempDir) {
        let (ctx, dir) = TestPeer::without_leader(vec![PeerId(1), PeerId(2)]).await;
        let local_peer =
            LocalPeer { cluster_id: 7, generation: 1, peer: 1, address: String::new() };
        let ca = Ca::create("test", SystemTime::now()).expect("a CA");
        let identity = ca.issue_peer(local_peer.peer, SystemTime::now()).expect("issued");
        let links = PeerTransport::new(local_peer, identity, dir.path());
        let reads = FollowerReads::new(ctx.replicated.clone(), 1, Router::new(), Router::new());
        (LeaderRouter::new(links, reads, &ctx), dir)
    }

    fn call() -> Request<Body> {
        let call = Request::post("/runyard.v1.Runs/Submit");
        call.header("content-type", "application/grpc").body(Body::empty()).expect("a request")
    }

    #[tokio::test]
    async fn f12_request_without_leader_waits_for_next_leader() {
        let (switch, _dir) = switch().await;
        for before in [RequestRoute::Unavailable("nobody leads"), RequestRoute::Forward(2)] {
            switch.set_route(before);
            // The leader's exit is detected before a new leader is elected.
            switch.transport.record_peer_exit(2);
            let next = async {
                switch.set_route(RequestRoute::Unavailable("this one takes over"));
                tokio::task::yield_now().await;
                switch.set_route(RequestRoute::Local(Router::new().fallback(async || "led")));
            };
            // Poll the request first.
            let (answer, ()) = tokio::join!(biased; switch.handle(call()), next);
            let answer = answer.into_body().collect().await.expect("an answer").to_bytes();
            assert_eq!(answer, "led");
        }
    }

    #[tokio::test]
    async fn mlflow_client_without_leader_gets_its_own_error_form_and_may_retry() {
        let (switch, _dir) = switch().await;
        let call = Request::post("/mlflow/vision/api/2.0/mlflow/runs/create").body(Body::empty());
        let answer = switch.router().oneshot(call.expect("a request")).await.expect("it answers");
        assert_eq!(answer.status(), 429);
        assert_eq!(answer.headers()["content-type"], "application/json");
        let body = answer.into_body().collect().await.expect("a body").to_bytes();
        let body: serde_json::Value = serde_json::from_slice(&body).expect("JSON");
        assert_eq!(body["error_code"], "TEMPORARILY_UNAVAILABLE");
    }

    #[tokio::test]
    async fn f18_removed_peer_rejects_requests_immediately() {
        let (switch, _dir) = switch().await;
        switch.transport.record_removal();
        let mut stale = Request::post("/runyard.v1.Runs/List").body(Body::empty()).expect("a call");
        stale.headers_mut().insert("content-type", "application/grpc".parse().expect("a value"));
        stale.headers_mut().insert(STALE_READ_HEADER, "1".parse().expect("a value"));
        for call in [call(), stale] {
            let answer = switch.handle(call).await;
            assert_eq!(answer.headers()["grpc-status"], "9", "a failed precondition");
        }
    }
}
