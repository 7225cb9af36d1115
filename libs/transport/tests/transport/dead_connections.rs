//! F15: tests that a connection is closed when its other end disappears, at any stage.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::pin::pin;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use http_body_util::StreamBody;
use hyper::body::Frame;
use runyard_testkit::within;
use runyard_transport::ca::Ca;
use runyard_transport::{
    Audience, ClusterTarget, TlsConn, TlsListener, TrustAnchor, limits, listen, task,
};
use socket2::{SockFilter, SockRef};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::client::TlsStream;
use tokio_util::sync::CancellationToken;

use crate::common::{Group, LONG, cut_after, who};

/// Returns a listener and a user's target for it.
async fn port() -> (TlsListener, ClusterTarget) {
    let ca = Ca::create("test", SystemTime::now()).expect("a CA");
    let identity = ca.issue_server(&["localhost".into()], SystemTime::now()).expect("issued");
    let any = "127.0.0.1:0".parse().expect("an address");
    let listener = listen(any, Audience::UsersAndAgents, &identity).await.expect("a port");
    let user =
        ClusterTarget::for_user(&[listener.local_addr().to_string()], TrustAnchor::Pin(ca.pin()));
    (listener, user.expect("a target"))
}

/// Makes the kernel drop all incoming packets for this socket without acknowledging them. This
/// simulates a dead link without root.
fn deafen(stream: &TcpStream) {
    /// `BPF_RET | BPF_K`: accept the given number of bytes of the packet.
    const KEEP: u16 = 0x06;
    SockRef::from(stream).attach_filter(&[SockFilter::new(KEEP, 0, 0, 0)]).expect("a filter");
}

/// Cancels a request while its channel is dialing, and runs `then` on that connection until it is
/// closed. Checks that the next request succeeds on a new connection.
async fn a_dial_is_left(then: impl AsyncFnOnce(TcpStream, &Group)) {
    let group = Group::start().await;
    let front = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = front.local_addr().expect("bound").to_string();
    let channel = ClusterTarget::for_user(&[address], TrustAnchor::Pin(group.ca.pin()))
        .expect("a target")
        .lazy_channel();
    let (left, _) = tokio::select! {
        accepted = front.accept() => accepted.expect("it dials"),
        answer = who(channel.clone()) => panic!("nobody is there: {answer:?}"),
    };
    within("the connection to close", LONG, then(left, &group)).await;
    // Real time is the input: a request within 250 ms of a dial's end would share its result.
    tokio::time::sleep(Duration::from_secs(1)).await;

    let next = async {
        pass_on(front.accept().await.expect("it dials anew").0, &group).await;
        std::future::pending().await
    };
    tokio::select! {
        answer = who(channel) => assert_eq!(answer.expect("the past is not its affair"), "anonymous"),
        () = next => {}
    }
}

/// Forwards the connection to the cluster's server until the client closes it.
async fn pass_on(mut caller: TcpStream, group: &Group) {
    let mut server = TcpStream::connect(group.addr).await.expect("it listens");
    let _ = tokio::io::copy_bidirectional(&mut caller, &mut server).await;
}

#[tokio::test]
async fn f15_abandoned_dial_times_out_without_failing_later_requests() {
    a_dial_is_left(async |mut unanswered, _| {
        let _ = unanswered.read_to_end(&mut Vec::new()).await;
    })
    .await;
}

#[tokio::test]
async fn f15_connection_completed_after_its_request_was_abandoned_is_closed() {
    a_dial_is_left(pass_on).await;
}

/// Pings start only after the HTTP/2 preface, and a link may die between the TLS handshake and the
/// preface.
#[tokio::test]
async fn f15_agent_or_peer_silent_after_tls_handshake_is_disconnected() {
    let group = Group::start().await;
    let agent =
        ClusterTarget::for_agent(&group.addresses(), &group.agent("gpu-7")).expect("a target");
    let ca = Ca::create("test", SystemTime::now()).expect("a CA");
    let [one, two] = [1, 2].map(|id| ca.issue_peer(id, SystemTime::now()).expect("issued"));
    let peers = Group::with(ca, Audience::Peers, &one).await;
    let peer = ClusterTarget::for_peer(&peers.addresses(), &two).expect("a target");

    let begun = Instant::now();
    let silent =
        async |who: ClusterTarget| cut_after(who.dial().await.expect("connected"), begun).await;
    let (agent, peer) = tokio::join!(silent(agent), silent(peer));
    for took in [agent, peer] {
        assert!(took >= limits::FIRST_BYTES_TIMEOUT, "it was let in, and cut after {took:?}");
    }
}

const PREFACE_AND_SETTINGS: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

#[tokio::test]
async fn server_pings_and_disconnects_a_client_that_does_not_answer() {
    let (listener, user) = port().await;
    let empty =
        tower::service_fn(async |_| Ok::<_, Infallible>(http::Response::new(String::new())));
    let impatient =
        limits::server_builder().http2_keepalive_timeout(Some(Duration::from_millis(100)));
    drop(task::spawn("server", impatient.serve_with_incoming(empty, listener)));

    let begun = Instant::now();
    let mut stream = user.dial().await.expect("connected");
    stream.write_all(PREFACE_AND_SETTINGS).await.expect("sent");
    let took = cut_after(stream, begun).await;
    assert!(took >= limits::SERVER_KEEPALIVE_INTERVAL, "cut for another reason, after {took:?}");
}

/// The client's kernel acknowledges everything, so the server's TCP stack sees nothing wrong.
#[tokio::test]
#[ignore = "long: waits out the server's ping timeout of 10 s"]
async fn f15_client_that_ignores_pings_is_disconnected() {
    let group = Group::start().await;
    let user = ClusterTarget::for_user(&group.addresses(), TrustAnchor::Pin(group.ca.pin()))
        .expect("a target");
    let begun = Instant::now();
    let mut stream = user.dial().await.expect("connected");
    stream.write_all(PREFACE_AND_SETTINGS).await.expect("sent");
    let took = cut_after(stream, begun).await;
    assert!(took >= limits::SERVER_KEEPALIVE_TIMEOUT, "cut for another reason, after {took:?}");
}

/// Returns both ends of a connection with no data in flight, over a link that has just died.
async fn dead_link() -> (TlsStream<TcpStream>, TlsConn) {
    let (mut listener, user) = port().await;
    let (client, server) = tokio::join!(user.dial(), listener.accept());
    let (mut client, mut server) = (client.expect("connected"), server.expect("accepted"));
    let mut first = [0; limits::FIRST_BYTES];
    client.write_all(&first).await.expect("sent");
    server.read_exact(&mut first).await.expect("heard");
    server.write_u8(0).await.expect("sent");
    client.read_u8().await.expect("heard");
    deafen(client.get_ref().0);
    (client, server)
}

/// HTTP/1 has no pings, and a request may stop halfway.
#[tokio::test]
#[ignore = "long: waits out the TCP user timeout of 20 s"]
async fn f15_both_ends_of_an_idle_dead_link_time_out() {
    let (mut client, _its_server) = dead_link().await;
    let (its_client, mut server) = dead_link().await;
    // Otherwise the server would receive the client's keepalive probes, and then its reset.
    SockRef::from(its_client.get_ref().0).set_keepalive(false).expect("an option");
    let ended = within("both ends to give up", LONG, async {
        tokio::join!(client.read_u8(), server.read_u8())
    })
    .await;
    for end in <[_; 2]>::from(ended) {
        assert_eq!(end.expect_err("dead").kind(), ErrorKind::TimedOut);
    }
}

/// After a ping timeout, the server tries to send its final frames before closing, but its send
/// buffer is full.
#[tokio::test]
#[ignore = "long: waits out the TCP user timeout of 20 s"]
async fn f15_client_stalled_during_long_response_is_disconnected() {
    let (listener, user) = port().await;
    let endless = tower::service_fn(async |_| {
        let piece = || Ok::<_, Infallible>(Frame::data(Bytes::from_static(&[0; 16 << 10])));
        let body = StreamBody::new(futures::stream::repeat_with(piece));
        Ok::<_, Infallible>(http::Response::new(body))
    });
    let stop = CancellationToken::new();
    let stopped = stop.clone().cancelled_owned();
    let server = task::spawn(
        "server",
        limits::server_builder().serve_with_incoming_shutdown(endless, listener, stopped),
    );

    // Simulate a stopped client: its windows exceed any socket buffer, and it reads nothing.
    let stream = user.dial().await.expect("connected");
    let (mut sender, connection) = h2::client::Builder::new()
        .initial_window_size(1 << 30)
        .initial_connection_window_size(1 << 30)
        .handshake::<_, Bytes>(stream)
        .await
        .expect("HTTP/2");
    let request = http::Request::get("https://runyard/").body(()).expect("a request");
    let (answer, _) = sender.send_request(request, true).expect("asked");
    let mut connection = pin!(connection);
    let _unread = tokio::select! {
        answer = answer => answer.expect("it begins"),
        ended = &mut connection => panic!("no answer: {ended:?}"),
    };

    // The server exits once its last connection is closed.
    stop.cancel();
    within("the server to exit", LONG, server).await.expect("no panic").expect("served");
}
