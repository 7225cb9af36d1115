//! Tests the RPCs that no user token may call: those for joining hosts, agents and peers.

use runyard_cluster::join::PeerJoinService;
use runyard_proto::agent::JoinRequest;
use runyard_proto::peer::EnterRequest;
use runyard_proto::peer::group_server::GroupServer;
use runyard_proto::v1::StatusRequest;
use runyard_state::entity::TokenKind;
use runyard_state::{CreateToken, JoinNode};
use runyard_transport::ClientIdentity;
use runyard_transport::token::JoinToken;
use runyard_types::{Digest, NodeName};

use super::*;

impl AccessFixture {
    /// Creates a join token, as an admin would.
    async fn join_token(&self, kind: TokenKind) -> JoinToken {
        let token = JoinToken::generate(self.stage.ctx.identity.authorities().current.pin());
        let create = CreateToken {
            id: token.id.as_str().to_owned(),
            kind,
            name: String::new(),
            hash: token.hash(),
            ttl: None,
            principal: "ada".to_owned(),
        };
        self.stage.propose(Command::CreateToken(create)).await;
        token
    }

    /// Enrols a node with the key `fingerprint`, and returns its connection info.
    async fn node(&self, name: &str, fingerprint: Digest) -> ConnectInfo {
        let (token, node) = (self.join_token(TokenKind::AgentJoin).await, name.parse());
        let node: NodeName = node.expect("a name");
        let join = JoinNode {
            name: node.clone(),
            fingerprint,
            token: token.id.as_str().to_owned(),
            secret_hash: token.hash(),
        };
        self.stage.propose(Command::JoinNode(join)).await;
        agent(node, fingerprint)
    }
}

fn agent(node: NodeName, fingerprint: Digest) -> ConnectInfo {
    let peer_addr = "10.0.0.7:9".parse().expect("an address");
    ConnectInfo {
        peer_addr,
        identity: ClientIdentity::Agent { node, fingerprint },
        not_after_ms: None,
    }
}

/// Returns an empty request for `rule`, with `project` set if the message has that field.
fn empty(rule: &RpcPolicy, project: &str) -> DynamicMessage {
    let mut message = DynamicMessage::new(method(rule).input());
    if message.descriptor().get_field_by_name("project").is_some() {
        message.set_field_by_name("project", Value::String(project.to_owned()));
    }
    message
}

#[tokio::test(flavor = "multi_thread")]
async fn a21_join_rpcs_require_join_token_of_matching_kind() {
    let mut world = AccessFixture::new().await;
    let enter = PeerJoinService::new(world.stage.ctx.cluster_context(), vec![1], HOST.to_owned());
    let services = routes::services(&world.stage.ctx).add_service(GroupServer::new(enter));
    world.router = routes::with_auth(&world.stage.ctx, services);
    let mut asked = 0;
    for rule in RPCS.iter().filter(|rule| rule.callers == CallerKind::JoiningHosts) {
        let ask = async |token: &JoinToken| {
            let (id, secret) = (token.id.as_str().to_owned(), token.secret.expose().to_owned());
            let answer = if rule.name() == "Enrol/Join" {
                let join = JoinRequest {
                    token_id: id,
                    token_secret: secret,
                    node: "n-1".to_owned(),
                    ..JoinRequest::default()
                };
                world.send(rule.path, &join, None, None).await
            } else {
                let state_version = runyard_state::STATE_VERSION;
                let enter = EnterRequest {
                    token_id: id,
                    token_secret: secret,
                    state_version,
                    ..EnterRequest::default()
                };
                world.send(rule.path, &enter, None, None).await
            };
            code(&answer)
        };
        let agents = world.join_token(TokenKind::AgentJoin).await;
        let peers = world.join_token(TokenKind::PeerJoin).await;
        let (right, wrong) =
            if rule.name() == "Enrol/Join" { (agents, peers) } else { (peers, agents) };
        let unknown = JoinToken::generate(world.stage.ctx.identity.authorities().current.pin());
        for token in [&wrong, &unknown] {
            assert_eq!(ask(token).await, Code::PermissionDenied, "{}", rule.path);
        }
        let code = ask(&right).await;
        assert!(!is_refused(code) && code != Code::Unimplemented, "{code:?}: {}", rule.path);
        asked += 1;
    }
    assert_eq!(asked, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a21_agents_authenticate_by_key_and_access_only_granted_projects_blobs() {
    let world = AccessFixture::new().await;
    let node = world.node("n-1", Digest::of(b"its key")).await;
    let other = agent("n-1".parse().expect("a name"), Digest::of(b"another key"));
    let project = OWN.parse().expect("a name");
    world.stage.ctx.soft_state.grant_project(&"n-1".parse().expect("a name"), &project);
    for rule in RPCS {
        let ask = async |project: &str, info: &ConnectInfo| {
            let message = empty(rule, project);
            code(&world.send(rule.path, &message, None, Some(info.clone())).await)
        };
        let (own, foreign) = (ask(OWN, &node).await, ask(OWN, &other).await);
        match rule.callers {
            CallerKind::Agents => {
                assert!(!is_refused(own), "{own:?}: {}", rule.path);
                assert!(is_refused(foreign), "{foreign:?}: {}", rule.path);
            }
            CallerKind::UsersAndAgents(_) => {
                assert!(!is_refused(own), "{own:?}: {}", rule.path);
                assert!(is_refused(foreign), "{foreign:?}: {}", rule.path);
                let elsewhere = ask(OTHER, &node).await;
                assert!(is_refused(elsewhere), "{elsewhere:?}: {}", rule.path);
            }
            CallerKind::Users(_) | CallerKind::Autoscalers | CallerKind::Peers => {
                assert!(is_refused(own), "{own:?}: {}", rule.path)
            }
            CallerKind::JoiningHosts | CallerKind::Everybody => {}
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a21_peer_rpcs_are_rejected_on_the_client_port() {
    let world = AccessFixture::new().await;
    let rules = RPCS.iter().filter(|rule| rule.callers == CallerKind::Peers);
    let mut asked = 0;
    for rule in rules {
        let answer = world.send(rule.path, &empty(rule, ""), None, None).await;
        let status = Status::from_header_map(answer.headers()).expect("it is refused");
        assert_eq!(status.code(), Code::PermissionDenied, "{}", rule.path);
        assert!(status.message().contains("on the peer port"), "{status:?}");
        asked += 1;
    }
    assert!(asked >= 4, "{asked}");
}

/// Even an agent may connect without its certificate: only the server name `agent.runyard` requests
/// one.
#[tokio::test(flavor = "multi_thread")]
async fn a20_agent_rpc_without_client_certificate_is_rejected_despite_token() {
    let world = AccessFixture::new().await;
    world.node("n-1", Digest::of(b"its key")).await;
    let admin = world.stage.token.clone();
    let mut asked = 0;
    for rule in RPCS.iter().filter(|rule| rule.callers == CallerKind::Agents) {
        for token in [None, Some(admin.as_str())] {
            let answer = world.send(rule.path, &empty(rule, ""), token, Some(stranger(7))).await;
            assert_eq!(code(&answer), Code::Unauthenticated, "{}", rule.path);
            asked += 1;
        }
    }
    assert!(asked >= 16, "{asked}");
}

/// Returns a connection without a certificate from `10.0.0.{last}`.
fn stranger(last: u8) -> ConnectInfo {
    let peer_addr = ([10, 0, 0, last], 4_711).into();
    ConnectInfo { peer_addr, identity: ClientIdentity::Anonymous, not_after_ms: None }
}

#[tokio::test(flavor = "multi_thread")]
async fn a42_token_guessing_is_throttled_without_blocking_other_clients() {
    let world = AccessFixture::new().await;
    let (right, bob) = (world.stage.token.clone(), world.token(Some(Role::Viewer), "").await);
    let ask = async |token: &str, from: u8| {
        let empty = runyard_proto::v1::StatusRequest {};
        let info = Some(stranger(from));
        code(&world.send("/runyard.v1.Fleet/Status", &empty, Some(token), info).await)
    };
    assert_eq!(ask(&right, 7).await, Code::Ok);
    let mut guesses = 0;
    while ask(&UserToken::generate().expose(), 7).await == Code::Unauthenticated {
        guesses += 1;
        assert!(guesses < 100, "they can go on for ever");
    }
    assert!(guesses >= 5, "{guesses}: whoever mistypes is no attacker");
    assert_eq!(ask(&bob, 7).await, Code::ResourceExhausted, "a guess might be right");
    assert_eq!(ask(&right, 7).await, Code::Ok, "who came from there before still does");
    assert_eq!(ask(&bob, 8).await, Code::Ok, "from elsewhere");
    // The address is blocked for joining and logging in, too.
    let join = JoinToken::generate(world.stage.ctx.identity.authorities().current.pin());
    let join = JoinRequest {
        token_id: join.id.as_str().to_owned(),
        token_secret: join.secret.expose().to_owned(),
        node: "n-1".to_owned(),
        ..JoinRequest::default()
    };
    for (from, expected) in [(7, Code::ResourceExhausted), (8, Code::PermissionDenied)] {
        let call = "/runyard.agent.v1.Enrol/Join";
        let answer = world.send(call, &join, None, Some(stranger(from))).await;
        assert_eq!(code(&answer), expected);
    }
    for (from, expected) in [(7, 429), (8, 401)] {
        let body = format!("{{\"token\":\"{}\"}}", UserToken::generate().expose());
        let mut login = Request::post("/login").header("host", HOST);
        login = login
            .header("content-type", "application/json")
            .header("origin", format!("https://{HOST}"));
        let mut login = login.body(Body::from(body)).expect("a request");
        login.extensions_mut().insert(stranger(from));
        let answer = world.router.clone().oneshot(login).await.expect("it answers");
        assert_eq!(answer.status().as_u16(), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a38_requests_with_stalled_bodies_do_not_block_other_clients() {
    let world = AccessFixture::new().await;
    // Enough to fill one address's share of admitted requests, which is twice the number of
    // processing permits.
    let mut unsaid = Vec::new();
    for _ in 0..1_000 {
        let body = Body::from_stream(tokio_stream::pending::<std::io::Result<Vec<u8>>>());
        let request = Request::post("/runyard.agent.v1.Enrol/Join");
        let request = request.header("content-type", "application/grpc");
        let mut request = request.body(body).expect("a request");
        request.extensions_mut().insert(stranger(9));
        let mut call = Box::pin(world.router.clone().oneshot(request));
        assert!(futures::poll!(&mut call).is_pending());
        unsaid.push(call);
    }
    let (call, token) = ("/runyard.v1.Fleet/Status", world.stage.token.clone());
    let answer = world.send(call, &StatusRequest {}, Some(&token), Some(stranger(8))).await;
    assert_eq!(code(&answer), Code::Ok);
}
