//! Tests of channels: multiple addresses, tokens, and connections that break or become
//! unresponsive.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use runyard_proto::agent::JoinRequest;
use runyard_proto::agent::enrol_client::EnrolClient;
use runyard_testkit::{scaled_timeout, within};
use runyard_transport::ca::Ca;
use runyard_transport::retry::{Backoff, RetryDecision, classify, request_with_timeout, retry};
use runyard_transport::token::UserToken;
use runyard_transport::{
    Audience, AuthInterceptor, ClusterTarget, DialError, TrustAnchor, connect_user, listen, task,
};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::common::{Group, LONG, dead_address, who};

#[derive(Clone, Copy, PartialEq)]
enum Line {
    Up,
    Silent,
    Cut,
}

/// Starts a TCP proxy to `server` that can be stalled or disconnected.
async fn line_to(server: SocketAddr) -> (SocketAddr, watch::Sender<Line>) {
    let tcp = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let addr = tcp.local_addr().expect("bound");
    let (state, seen) = watch::channel(Line::Up);
    task::spawn("line", async move {
        loop {
            let (client, _) = tcp.accept().await.expect("a client");
            let server = TcpStream::connect(server).await.expect("the server is there");
            let (client_read, client_write) = client.into_split();
            let (server_read, server_write) = server.into_split();
            task::spawn("line-up", carry(client_read, server_write, seen.clone()));
            task::spawn("line-down", carry(server_read, client_write, seen.clone()));
        }
    });
    (addr, state)
}

async fn carry(
    mut from: tokio::net::tcp::OwnedReadHalf,
    mut to: tokio::net::tcp::OwnedWriteHalf,
    mut state: watch::Receiver<Line>,
) {
    let mut buffer = [0; 16 << 10];
    loop {
        let now = *state.borrow_and_update();
        tokio::select! {
            changed = state.changed() => if changed.is_err() { return },
            read = from.read(&mut buffer), if now == Line::Up => match read {
                Ok(count) if count > 0 => {
                    if to.write_all(&buffer[..count]).await.is_err() { return }
                }
                _ => return,
            },
        }
        if *state.borrow() == Line::Cut {
            return;
        }
    }
}

#[tokio::test]
async fn the_next_address_is_tried_and_all_failures_are_named() {
    let group = Group::start().await;
    let (_kept, dead) = dead_address();
    let dead = dead.to_string();
    let trust = || TrustAnchor::Pin(group.ca.pin());
    let both = [dead.clone(), group.addr.to_string()];
    let channel = connect_user(&both, trust()).await.expect("the second answers");
    assert_eq!(who(channel).await.expect("answered"), "anonymous");

    let error = connect_user(std::slice::from_ref(&dead), trust()).await.expect_err("dead");
    assert!(matches!(error, DialError::Connect { .. }), "{error:?}");
    let error =
        connect_user(&[dead.clone(), "127.0.0.1:1".into()], trust()).await.expect_err("dead");
    let text = error.to_string();
    assert!(text.contains(&dead) && text.contains("127.0.0.1:1"), "{text}");
    assert!(matches!(connect_user(&[], trust()).await, Err(DialError::NoAddress)));
}

#[tokio::test]
async fn f12_learned_address_is_shared_by_all_target_clones_for_failover() {
    let group = Group::start().await;
    let (_kept, dead) = dead_address();
    let dead = dead.to_string();
    let trust = TrustAnchor::Pin(group.ca.pin());
    let target = ClusterTarget::for_user(std::slice::from_ref(&dead), trust).expect("an address");
    let heartbeats = target.clone().with_connect_timeout(scaled_timeout(Duration::from_secs(9)));
    assert!(heartbeats.connect().await.is_err());
    let learned = [dead.clone(), "no address".into(), group.addr.to_string()];
    target.add_addresses(&learned);
    target.add_addresses(&learned);
    assert_eq!(target.addresses(), [dead, group.addr.to_string()]);
    let channel = heartbeats.connect().await.expect("the second answers");
    assert_eq!(who(channel).await.expect("answered"), "anonymous");
}

#[tokio::test]
async fn f12_connect_does_not_wait_for_silent_address_when_another_responds() {
    let group = Group::start().await;
    let mute = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let silent = mute.local_addr().expect("bound").to_string();
    let mut addresses = vec![silent; 6];
    addresses.push(group.addr.to_string());
    let target =
        ClusterTarget::for_user(&addresses, TrustAnchor::Pin(group.ca.pin())).expect("usable");
    // A client that waited for the first address would exceed the test's timeout.
    let target = target.with_connect_timeout(scaled_timeout(LONG) * 10);
    let channel = within("a connection", LONG, target.connect()).await;
    let channel = channel.expect("one answers");
    assert_eq!(who(channel).await.expect("answered"), "anonymous");
    let alone = ClusterTarget::for_user(&addresses[..1], TrustAnchor::Pin(group.ca.pin()))
        .expect("usable")
        .with_connect_timeout(Duration::from_millis(300));
    assert!(matches!(alone.dial().await, Err(DialError::Timeout { .. })));
}

#[tokio::test]
async fn f18_clients_switch_coordinator_when_redirected() {
    let group = Group::start().await;
    let identity = group.ca.issue_server(&["localhost".into()], SystemTime::now()).expect("issued");
    let ca = Ca::from_der(group.ca.certificate(), group.ca.key_der()).expect("the same");
    let other = Group::with(ca, Audience::UsersAndAgents, &identity).await;
    let addresses = [group.addr.to_string(), other.addr.to_string()];
    let target = ClusterTarget::for_agent(&addresses, &group.agent("gpu-1")).expect("usable");
    let channel = target.connect().await.expect("connected");
    let open = task::spawn("call", {
        let channel = channel.clone();
        async move { EnrolClient::new(channel).join(hang()).await }
    });
    assert_eq!(who(channel.clone()).await.expect("answered"), "agent gpu-1");
    for reloader in [&group.reloader, &other.reloader] {
        reloader.set_serve_roaming_clients(false);
    }
    let status = open.await.expect("no panic").expect_err("its connection ended");
    assert_eq!(classify(&status), RetryDecision::Retry { after: None }, "{status:?}");
    assert!(target.connect().await.is_err(), "neither takes agents");
    other.reloader.set_serve_roaming_clients(true);
    let again = retry(Backoff::default(), || who(channel.clone())).await;
    assert_eq!(again.expect("the other one takes it"), "agent gpu-1");
    let trust = TrustAnchor::Ca(group.ca.certificate().clone());
    let user = ClusterTarget::for_user(&addresses, trust.clone()).expect("usable").dial().await;
    let answers = user.expect("the other one takes users, too").get_ref().0.peer_addr();
    assert_eq!(answers.expect("connected"), other.addr);
    let user = connect_user(&group.addresses(), trust.clone()).await.expect("he knows no other");
    assert_eq!(who(user).await.expect("answered"), "anonymous");
    other.reloader.set_serve_roaming_clients(false);
    let user = connect_user(&addresses, trust).await.expect("there is no other");
    assert_eq!(who(user).await.expect("answered"), "anonymous");
}

#[tokio::test]
async fn auth_interceptor_attaches_token_to_requests() {
    let group = Group::start().await;
    let token = UserToken::generate();
    let trust = TrustAnchor::Ca(group.ca.certificate().clone());
    let channel = connect_user(&group.addresses(), trust).await.expect("connected");
    let mut client = EnrolClient::with_interceptor(channel.clone(), AuthInterceptor::new(&token));
    let answer = client.join(JoinRequest::default()).await.expect("answered").into_inner();
    assert_eq!(answer.node, token.id.as_str());
    let mut client = EnrolClient::with_interceptor(channel, AuthInterceptor::without_token());
    let answer = client.join(JoinRequest::default()).await.expect("answered").into_inner();
    assert_eq!(answer.node, "");
}

/// The HTTP/2 codes of `SETTINGS` and `SETTINGS_HEADER_TABLE_SIZE`.
const SETTINGS: u8 = 4;
const HEADER_TABLE_SIZE: [u8; 2] = [0, 1];

#[tokio::test]
async fn client_advertises_zero_hpack_table_size() {
    let ca = Ca::create("test", SystemTime::now()).expect("a CA");
    let identity = ca.issue_server(&["localhost".into()], SystemTime::now()).expect("issued");
    let any = "127.0.0.1:0".parse().expect("an address");
    let mut listener = listen(any, Audience::UsersAndAgents, &identity).await.expect("a port");
    let (address, trust) =
        (listener.local_addr().to_string(), TrustAnchor::Ca(ca.certificate().clone()));
    task::spawn("client", async move {
        let _channel = connect_user(&[address], trust).await.expect("connected");
        std::future::pending::<()>().await;
    });
    let mut client = listener.accept().await.expect("a client");
    let mut begun = [0; 24 + 9];
    client.read_exact(&mut begun).await.expect("the preface, and the head of a frame");
    assert_eq!(begun[27], SETTINGS);
    let length = u32::from_be_bytes([0, begun[24], begun[25], begun[26]]);
    let mut settings = vec![0; length as usize];
    client.read_exact(&mut settings).await.expect("settings");
    let table = settings.chunks(6).find(|one| one.starts_with(&HEADER_TABLE_SIZE));
    assert_eq!(table, Some([0, 1, 0, 0, 0, 0].as_slice()));
}

fn hang() -> JoinRequest {
    JoinRequest { node: "hang".into(), ..JoinRequest::default() }
}

#[tokio::test]
async fn request_times_out_at_its_deadline() {
    let group = Group::start().await;
    let trust = TrustAnchor::Pin(group.ca.pin());
    let channel = connect_user(&group.addresses(), trust).await.expect("connected");
    let mut client = EnrolClient::new(channel);
    let call = client.join(request_with_timeout(hang(), Duration::from_millis(200)));
    let call = within("the request to fail", LONG, call).await;
    let status = call.expect_err("cut");
    assert_eq!(classify(&status), RetryDecision::Final, "{status:?}");
}

#[tokio::test]
async fn broken_connection_is_retryable_and_reconnects() {
    let group = Group::start().await;
    let (addr, line) = line_to(group.addr).await;
    let trust = TrustAnchor::Pin(group.ca.pin());
    let channel = connect_user(&[addr.to_string()], trust).await.expect("connected");
    let call = task::spawn("call", {
        let channel = channel.clone();
        async move { EnrolClient::new(channel).join(hang()).await }
    });
    assert_eq!(who(channel.clone()).await.expect("answered"), "anonymous");
    line.send(Line::Cut).expect("the line is there");
    let status = call.await.expect("no panic").expect_err("broken");
    assert_eq!(classify(&status), RetryDecision::Retry { after: None }, "{status:?}");
    line.send(Line::Up).expect("the line is there");
    assert_eq!(who(channel).await.expect("a new connection"), "anonymous");
}

#[tokio::test]
async fn f15_a_silent_connection_is_given_up_within_five_seconds() {
    let group = Group::start().await;
    let (addr, line) = line_to(group.addr).await;
    let trust = TrustAnchor::Pin(group.ca.pin());
    let channel = connect_user(&[addr.to_string()], trust).await.expect("connected");
    assert_eq!(who(channel.clone()).await.expect("answered"), "anonymous");
    line.send(Line::Silent).expect("the line is there");
    // Default TCP timeouts alone would take about 15 minutes.
    let mut client = EnrolClient::new(channel);
    let call = within("the request to fail", LONG, client.join(hang())).await;
    let status = call.expect_err("silent");
    assert_eq!(classify(&status), RetryDecision::Retry { after: None }, "{status:?}");
}

#[tokio::test]
async fn lazy_channel_reports_connect_error_on_first_request() {
    let group = Group::start().await;
    let other = Group::start().await;
    let target = ClusterTarget::for_user(&group.addresses(), TrustAnchor::Pin(other.ca.pin()))
        .expect("usable");
    let status = who(target.lazy_channel()).await.expect_err("another group's");
    assert_eq!(status.code(), tonic::Code::Unavailable);
    assert!(status.message().contains("different cluster"), "{status:?}");
}
