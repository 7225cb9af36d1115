//! Replicas that a gateway reaches through a relay.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::SystemTime;

use http::Response;
use http_body_util::BodyExt as _;
use runyard_gateway::{GatewayOptions, ReplicaPath, RouteRevision, serve_relay};
use runyard_transport::ca::Ca;
use runyard_transport::{AgentKey, NodeTls, task};
use runyard_types::Digest;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::common::{Backend, Env, dead_address, revision, route, text};

/// Returns a node's TLS and its key's digest. Each node has a CA of its own and an expired
/// certificate, neither of which may matter.
fn node() -> (NodeTls, Digest) {
    let long_ago = SystemTime::UNIX_EPOCH;
    let (ca, key) = (Ca::create("test", long_ago), AgentKey::generate());
    let (ca, key) = (ca.expect("a CA"), key.expect("a key"));
    let request = key.signing_request().expect("a request");
    let issued = ca.sign_agent(&request, &"n".parse().expect("a name"), long_ago).expect("signed");
    let identity = key.with_certificate(issued.certificate, ca.certificate().clone());
    (NodeTls::new(&identity.expect("an identity")).expect("a usable key"), issued.fingerprint)
}

/// A gateway without routes, and a relay that accepts it.
pub(crate) struct Relayed {
    pub(crate) env: Env,
    pub(crate) revision: RouteRevision,
    gateways: watch::Sender<BTreeSet<Digest>>,
}

impl Relayed {
    pub(crate) async fn to(replica: SocketAddr) -> Self {
        let ((gateway_tls, gateway_key), (relay_tls, key)) = (node(), node());
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let (gateways, accepted) = watch::channel(BTreeSet::from([gateway_key]));
        task::spawn("relay", serve_relay(listener, relay_tls, replica.port(), accepted));

        let with_key = |options: GatewayOptions| GatewayOptions {
            node_tls: Some(gateway_tls.clone()),
            ..options
        };
        let env = Env::start_with(tempfile::tempdir().expect("a folder"), with_key).await;
        let mut revision = revision(1, 1_000, &[replica]);
        revision.replicas[0].path = ReplicaPath::Relay { address, key };
        Self { env, revision, gateways }
    }

    pub(crate) fn route(&self) {
        self.env.gateway.set_routes(vec![route(1, vec![self.revision.clone()])]);
    }
}

#[tokio::test]
async fn relay_carries_large_bodies_until_the_gateway_is_removed() {
    let echo = Backend::start(|_, request| async move {
        Response::new(text(request.into_body().collect().await.expect("a body").to_bytes()))
    })
    .await;
    let relayed = Relayed::to(echo.address).await;
    relayed.route();
    relayed.env.until_ready(1).await;

    for body in ["x".repeat(8 << 20), "small".into()] {
        let answer = relayed.env.post("/digits/", &body).await;
        assert!(answer.status == 200 && answer.body == body, "{}", answer.status);
    }

    relayed.gateways.send_replace(BTreeSet::new());
    relayed.env.get_from_many_until("/digits/", |answer| answer.status >= 502).await;
}

#[tokio::test]
async fn probe_learns_through_the_relay_that_nothing_listens() {
    let (_reserved, nothing) = dead_address();
    let relayed = Relayed::to(nothing).await;
    relayed.route();
    relayed.env.until(1, "a refusal", |it| it.detail.contains("connection refused")).await;
}

#[tokio::test]
async fn gateway_refuses_a_relay_with_another_key() {
    let backend = Backend::saying("hello").await;
    let mut relayed = Relayed::to(backend.address).await;
    if let ReplicaPath::Relay { key, .. } = &mut relayed.revision.replicas[0].path {
        *key = node().1;
    }
    relayed.route();
    relayed.env.until(1, "a refusal", |it| it.detail.contains("another node answers")).await;
}
