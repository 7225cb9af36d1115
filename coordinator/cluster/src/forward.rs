//! Forwards requests to the leader, including their streams, trailers and caller identity.

use std::sync::{Arc, Mutex, PoisonError};

use axum::body::Body;
use axum::http::{Request, Response};
use runyard_mlflow::policy as mlflow_policy;
use runyard_requests::rpc_policy::{self, TrafficClass};
use runyard_transport::retry::is_not_executed;
use runyard_transport::{ClientIdentity, ConnectInfo, TlsIdentity};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::transport::Channel;
use tower::ServiceExt as _;

use crate::forwarded_caller;
use crate::raft_transport::PeerTransport;
use crate::scoped_response::{end_on_cancel, is_grpc, unavailable, unavailable_not_executed};

/// The class of connection that a forwarded request uses. Classes are kept apart because unread
/// responses fill a connection's flow-control window and block its other requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lane {
    /// Control traffic: agents' liveness and their instructions.
    Control,
    /// Bulk data that the leader consumes as it arrives.
    Bulk,
    Default,
    /// Users' streams, paced by their readers. They share connections sized for that.
    UserStreams,
    /// Agents' streams to users, which are paced by those users and so have separate connections.
    AgentStreams,
    /// Agents' downloads, again on separate connections so that stalled users cannot block them.
    AgentDownloads,
}

/// Number of connections per class of slow stream, used round-robin. It stays small however many
/// streams there are, because the leader drops pending handshakes when too many arrive, and Raft
/// uses the same port.
const STREAM_POOL_SIZE: usize = 4;
/// Number of unread streams that a connection tolerates before they block others. Their in-flight
/// data is held in this peer's memory.
const UNREAD_STREAMS_MAX: u32 = 128;

impl Lane {
    fn for_request<B>(request: &Request<B>) -> Self {
        let info = request.extensions().get::<ConnectInfo>();
        let is_agent =
            matches!(info.map(|info| &info.identity), Some(ClientIdentity::Agent { .. }));
        let path = request.uri().path();
        let traffic = rpc_policy::for_path(path).map(|policy| policy.traffic);

        match traffic
            .or_else(|| mlflow_policy::traffic_class(path))
            .unwrap_or(TrafficClass::Default)
        {
            TrafficClass::Default => Self::Default,
            TrafficClass::Control => Self::Control,
            TrafficClass::Bulk => Self::Bulk,
            TrafficClass::Download if is_agent => Self::AgentDownloads,
            TrafficClass::Stream if is_agent => Self::AgentStreams,
            TrafficClass::Download | TrafficClass::Stream => Self::UserStreams,
        }
    }
}

/// The connections to one leader.
#[derive(Debug)]
struct LeaderChannels {
    leader: u64,
    address: Option<String>,
    /// The TLS identity presented to the leader.
    identity: Arc<TlsIdentity>,
    /// One connection each for `Control`, `Bulk` and `Default`, indexed by lane.
    channels: [Channel; 3],
    /// Connection pools for `UserStreams`, `AgentStreams` and `AgentDownloads`.
    stream_pools: [[Channel; STREAM_POOL_SIZE]; 3],
    /// Number of slow streams so far, for round-robin selection.
    stream_count: usize,
}

impl LeaderChannels {
    fn channel_for(&mut self, lane: Lane) -> Channel {
        let pool = match lane {
            Lane::Control | Lane::Bulk | Lane::Default => {
                return self.channels[lane as usize].clone();
            }
            Lane::UserStreams => &self.stream_pools[0],
            Lane::AgentStreams => &self.stream_pools[1],
            Lane::AgentDownloads => &self.stream_pools[2],
        };
        self.stream_count = self.stream_count.wrapping_add(1);
        pool[self.stream_count % STREAM_POOL_SIZE].clone()
    }
}

/// Forwards requests to the leader. Uses connections separate from Raft's, so that bulk data cannot
/// delay heartbeats.
#[derive(Debug, Clone)]
pub(crate) struct LeaderForwarder {
    transport: PeerTransport,
    /// Connections to the most recently used leader.
    cached: Arc<Mutex<Option<LeaderChannels>>>,
}

impl LeaderForwarder {
    pub(crate) fn new(transport: PeerTransport) -> Self {
        Self { transport, cached: Arc::default() }
    }

    fn channel(&self, leader: u64, lane: Lane) -> Result<Channel, Status> {
        let address = self.transport.address_book().address(leader);
        let identity = self.transport.identity();
        let mut cached = self.cached.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(cached) = cached.as_mut()
            && (cached.leader, &cached.address) == (leader, &address)
            && Arc::ptr_eq(&cached.identity, &identity)
        {
            return Ok(cached.channel_for(lane));
        }

        let open = || self.transport.channel(leader);
        let open_streaming =
            || self.transport.streaming_channel_to_peer(leader, UNREAD_STREAMS_MAX);
        let open_pool = || {
            Ok::<_, Status>([
                open_streaming()?,
                open_streaming()?,
                open_streaming()?,
                open_streaming()?,
            ])
        };
        let channels = [open()?, open()?, open()?];
        let stream_pools = [open_pool()?, open_pool()?, open_pool()?];

        let leader_channels =
            LeaderChannels { leader, address, identity, channels, stream_pools, stream_count: 0 };
        // Streams that are already open continue on the old connections.
        Ok(cached.insert(leader_channels).channel_for(lane))
    }

    /// Forwards `request` to `leader` and returns the response, which ends early if `route_ended` is
    /// cancelled.
    pub(crate) async fn forward(
        &self,
        leader: u64,
        mut request: Request<Body>,
        route_ended: &CancellationToken,
    ) -> Response<Body> {
        let is_grpc = is_grpc(request.headers());
        let lane = Lane::for_request(&request);
        let channel =
            match forwarded_caller::write(&mut request).and_then(|()| self.channel(leader, lane)) {
                Ok(channel) => channel,
                Err(status) => return unavailable_not_executed(is_grpc, status.message()),
            };

        let call = channel.oneshot(request.map(tonic::body::Body::new));
        let result = tokio::select! {
            // Dropping the request looks like a client disconnect to the leader.
            result = call => result,
            () = route_ended.cancelled() => {
                return unavailable(is_grpc, "the leader has changed; try again");
            }
        };

        let silent_leader = result.is_err().then_some(leader);
        self.transport.silent_leader().send_if_modified(|previous| {
            std::mem::replace(previous, silent_leader) != silent_leader
        });
        match result {
            Ok(response) => end_on_cancel(response.map(Body::new), route_ended),
            Err(error) => {
                tracing::info!(leader = format_args!("{leader:016x}"), %error, "leader is not responding");
                let message = "the leader is not responding; a new one will be elected; try again";
                if is_not_executed(&Status::from_error(Box::new(error))) {
                    // The connection was never established, so the request was not executed.
                    unavailable_not_executed(is_grpc, message)
                } else {
                    unavailable(is_grpc, message)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::SocketAddr;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::{Duration, SystemTime};

    use axum::Router;
    use axum::body::Bytes;
    use axum::routing::post;
    use futures::StreamExt as _;
    use futures::future::join_all;
    use futures::stream::{pending, repeat_with};
    use http_body_util::BodyExt as _;
    use runyard_testkit::scaled_timeout;
    use runyard_transport::ca::Ca;
    use runyard_transport::limits::{STREAM_WINDOW_BYTES, server_builder};
    use runyard_transport::{Audience, listen, task};
    use runyard_types::Digest;

    use super::*;
    use crate::handshake::LocalPeer;

    const LEADER: u64 = 1;
    const PIECE: usize = 64 << 10;
    const DEADLINE: Duration = Duration::from_secs(60);

    /// Observations of a fake leader that serves endless blobs and idle logs, and answers
    /// heartbeats.
    #[derive(Debug, Clone, Default)]
    struct LeaderObservations {
        /// Number of blob pieces sent.
        given: Arc<AtomicUsize>,
        /// The connections on which logs were requested.
        connections: Arc<Mutex<BTreeSet<SocketAddr>>>,
    }

    async fn leader(ca: &Ca) -> (String, LeaderObservations) {
        let identity = ca.issue_peer(LEADER, SystemTime::now()).expect("issued");
        let any = "127.0.0.1:0".parse().expect("an address");
        let listener = listen(any, Audience::Peers, &identity).await.expect("a port");
        let address = listener.local_addr().to_string();
        let seen = LeaderObservations::default();
        let (given, connections) = (Arc::clone(&seen.given), Arc::clone(&seen.connections));
        let blobs = move || {
            let counted = Arc::clone(&given);
            let piece = move || {
                counted.fetch_add(1, Ordering::Relaxed);
                Ok::<_, std::io::Error>(Bytes::from_static(&[0; PIECE]))
            };
            async move { Body::from_stream(repeat_with(piece)) }
        };
        let logs = move |request: Request<Body>| {
            let by = request.extensions().get::<ConnectInfo>().expect("a connection").peer_addr;
            connections.lock().expect("nobody panics").insert(by);
            async { Body::from_stream(pending::<Result<Bytes, std::io::Error>>()) }
        };
        let router = Router::new()
            .route("/runyard.v1.Blobs/ReadChunks", post(blobs))
            .route("/runyard.v1.Runs/Logs", post(logs))
            .route("/runyard.v1.Blobs/FindMissing", post(async || "heard"))
            .route("/runyard.agent.v1.Agent/Heartbeat", post(async || "heard"));
        let routes = tonic::service::Routes::from(router);
        drop(task::spawn("test-leader", async move {
            server_builder().add_routes(routes).serve_with_incoming(listener).await
        }));
        (address, seen)
    }

    /// A follower's forwarder and the fake leader that it connects to.
    struct ForwarderFixture {
        _dir: tempfile::TempDir,
        forwarder: LeaderForwarder,
        seen: LeaderObservations,
        over: CancellationToken,
    }

    impl ForwarderFixture {
        async fn open() -> Self {
            let dir = tempfile::tempdir().expect("a folder");
            let ca = Ca::create("test", SystemTime::now()).expect("a CA");
            let (address, seen) = leader(&ca).await;
            let local_peer =
                LocalPeer { cluster_id: 7, generation: 1, peer: 2, address: String::new() };
            let identity = ca.issue_peer(local_peer.peer, SystemTime::now()).expect("issued");
            let links = PeerTransport::new(local_peer, identity, dir.path());
            links.address_book().record_address(LEADER, &address);
            let forwarder = LeaderForwarder::new(links);
            Self { _dir: dir, forwarder, seen, over: CancellationToken::new() }
        }

        async fn call(&self, path: &str) -> Response<Body> {
            self.call_as(ClientIdentity::Anonymous, path).await
        }

        async fn call_as(&self, identity: ClientIdentity, path: &str) -> Response<Body> {
            let mut request = Request::post(path).body(Body::empty()).expect("a request");
            let peer_addr = "10.0.0.7:4711".parse().expect("an address");
            let info = ConnectInfo { peer_addr, identity, not_after_ms: None };
            request.extensions_mut().insert(info);
            self.forwarder.forward(LEADER, request, &self.over).await
        }
    }

    /// Reads more than one stream window from the response, which shows that it is not blocked.
    async fn goes_on(unread: Response<Body>) {
        let mut pieces = unread.into_body().into_data_stream();
        let mut remaining_bytes = 2 * STREAM_WINDOW_BYTES as usize;
        let read = async {
            while remaining_bytes > 0 {
                let piece = pieces.next().await.expect("there is more").expect("a piece");
                remaining_bytes = remaining_bytes.saturating_sub(piece.len());
            }
        };
        tokio::time::timeout(scaled_timeout(DEADLINE), read).await.expect("it goes on");
    }

    #[tokio::test]
    async fn stalled_forwarded_downloads_do_not_block_other_requests() {
        let fixture = ForwarderFixture::open().await;
        // Enough streams to fill each connection's window if it had the default size.
        let mut unread = Vec::new();
        for _ in 0..2 * STREAM_POOL_SIZE {
            unread.push(fixture.call("/runyard.v1.Blobs/ReadChunks").await);
        }
        let full = async {
            let windows = unread.len() * STREAM_WINDOW_BYTES as usize;
            while fixture.seen.given.load(Ordering::Relaxed) * PIECE < windows {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(scaled_timeout(DEADLINE), full)
            .await
            .expect("all that may be under way");
        for other in ["/runyard.v1.Blobs/FindMissing", "/runyard.agent.v1.Agent/Heartbeat"] {
            let response_body = fixture.call(other).await.into_body().collect();
            let response_body = tokio::time::timeout(scaled_timeout(DEADLINE), response_body)
                .await
                .expect("it waits for nobody");
            assert_eq!(response_body.expect("an answer").to_bytes(), "heard");
        }
        for _ in 0..STREAM_POOL_SIZE {
            goes_on(fixture.call("/runyard.v1.Blobs/ReadChunks").await).await;
        }
        // Stalled streams resume too, once they are read.
        goes_on(unread.swap_remove(0)).await;
    }

    /// The leader drops the oldest pending handshake when too many arrive at once, regardless of
    /// the client.
    #[tokio::test]
    async fn concurrent_forwarded_streams_share_few_connections() {
        let fixture = ForwarderFixture::open().await;
        let asked = join_all((0..200).map(|_| fixture.call("/runyard.v1.Runs/Logs")));
        let open =
            tokio::time::timeout(scaled_timeout(DEADLINE), asked).await.expect("all are answered");
        assert!(open.iter().all(|response| response.status().is_success()));
        let of_users = fixture.seen.connections.lock().expect("nobody panics").clone();
        assert!((1..=STREAM_POOL_SIZE).contains(&of_users.len()), "{} connections", of_users.len());
        // Agents use other connections, so users' unread streams cannot block them.
        let agent = ClientIdentity::Agent {
            node: "gpu-7".parse().expect("a name"),
            fingerprint: Digest::of(b"a key"),
        };
        fixture.seen.connections.lock().expect("nobody panics").clear();
        let _open = fixture.call_as(agent, "/runyard.v1.Runs/Logs").await;
        let of_agents = fixture.seen.connections.lock().expect("nobody panics").clone();
        assert!(of_agents.len() == 1 && of_agents.is_disjoint(&of_users), "{of_agents:?}");
    }
}
