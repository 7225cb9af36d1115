//! A38: floods a coordinator's port with handshakes and HTTP/2 frames. Users and agents must still
//! be served, no node may be marked lost, and memory must stay bounded.

mod lock;

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use runyard_proto::agent::HeartbeatRequest;
use runyard_proto::v1::StatusRequest;
use runyard_testkit::scaled_timeout;
use runyard_transport::{descriptor_limit, limits, task};
use tokio::io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::client::TlsStream;

use self::lock::Alone;
use crate::common::{DEADLINE, Group, Session, hello};

/// Maximum memory growth of this process (client and server together) during a flood.
const GROWTH_BYTES_MAX: u64 = 128 << 20;

fn resident_bytes() -> u64 {
    let text = std::fs::read_to_string("/proc/self/statm").expect("Linux has it");
    let pages = text.split(' ').nth(1).and_then(|word| word.parse::<u64>().ok());
    pages.expect("the second word is a number") * 4096
}

/// A legitimate agent and user that keep sending requests and reconnecting during a flood.
struct Witness {
    stop: Arc<AtomicBool>,
    /// Number of request pairs (a heartbeat and a status) served so far.
    served: Arc<AtomicU32>,
    /// The background task, which returns the latency of the slowest pair.
    seen: tokio::task::JoinHandle<Duration>,
    memory: u64,
}

impl Witness {
    async fn watch(group: &Arc<Group>) -> Self {
        let identity = group.join("node-1").await;
        let session =
            Session::open(group.agent(&identity), hello("node-1", 1, 1)).await.expect("open");
        let (stop, served) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU32::new(0)));
        let (group, stopped, counted) = (group.clone(), stop.clone(), served.clone());
        let seen = task::spawn("witness", async move {
            // Move the whole session into the task, so that it stays open.
            let session = session;
            let beat = HeartbeatRequest {
                node: "node-1".into(),
                session: session.id.clone(),
                ..HeartbeatRequest::default()
            };
            let (mut agent, mut user) = (group.agent(&identity), group.fleet(&group.admin));
            let mut worst = Duration::ZERO;
            while !stopped.load(Ordering::Relaxed) {
                let begun = Instant::now();
                let both = async {
                    let known =
                        agent.heartbeat(beat.clone()).await.expect("a heartbeat").into_inner();
                    assert!(known.known, "the session was lost");
                    user.status(StatusRequest {}).await.expect("a status");
                };
                tokio::time::timeout(scaled_timeout(DEADLINE), both).await.expect("an answer");
                worst = worst.max(begun.elapsed());
                if counted.fetch_add(1, Ordering::Relaxed) % 10 == 9 {
                    (agent, user) = (group.agent(&identity), group.fleet(&group.admin));
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            worst
        });
        let mut this = Self { stop, served, seen, memory: 0 };
        // Warm up first, so that the memory used by the first requests is not attributed to the
        // flood.
        this.await_answers(10).await;
        this.memory = resident_bytes();
        this
    }

    /// Waits until `more` further request pairs are served, or a request fails.
    async fn await_answers(&self, more: u32) {
        let wanted = self.served.load(Ordering::Relaxed) + more;
        while self.served.load(Ordering::Relaxed) < wanted && !self.seen.is_finished() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Stops the witness. Panics if a legitimate request failed, memory grew too much, or the node
    /// was marked unreachable.
    async fn check(self, group: Arc<Group>, attack: &str) {
        let grown = resident_bytes().saturating_sub(self.memory);
        self.await_answers(5).await;
        self.stop.store(true, Ordering::Relaxed);
        let worst = self.seen.await.expect("everybody was served");
        eprintln!(
            "{attack}: {} pairs of calls served, the slowest in {worst:?}; {} MiB grown",
            self.served.load(Ordering::Relaxed),
            grown >> 20
        );
        assert!(grown < GROWTH_BYTES_MAX, "{attack}: {} MiB grown", grown >> 20);
        let silent: Vec<_> = group
            .events("node-1")
            .await
            .into_iter()
            .filter(|event| event.message == "unreachable" || event.message == "lost")
            .collect();
        assert!(silent.is_empty(), "{silent:?}");
        Arc::into_inner(group).expect("nobody else has it").stop().await;
    }
}

/// Opens a TCP connection from one of many loopback addresses.
async fn from_address(group: &Group, number: usize) -> std::io::Result<TcpStream> {
    let octet = |value: usize| u8::try_from(value % 250).expect("small");
    let source = Ipv4Addr::new(127, 7, octet(number / 250), octet(number) + 1);
    let socket = TcpSocket::new_v4()?;
    socket.bind((IpAddr::V4(source), 0).into())?;
    socket.connect(group.address.parse().expect("an address")).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: floods the port with 10,000 connections"]
async fn a38_ten_thousand_half_open_handshakes_do_not_block_clients() {
    const ATTACKS: usize = 10_000;
    if runyard_testkit::delegate_to_own_process() {
        return;
    }
    let _alone = Alone::wait().await;
    let group = Arc::new(Group::start().await);
    let witness = Witness::watch(&group).await;
    let room = limits::ListenerLimits::for_descriptor_limit(descriptor_limit());
    // The flood's client sockets use this process's file descriptors too.
    let held_max = (usize::try_from(descriptor_limit()).expect("fits") / 2).min(ATTACKS);
    let mut held = VecDeque::new();
    let (mut refused, mut saw_eviction) = (0, false);
    for number in 0..ATTACKS {
        let begun = Instant::now();
        match from_address(&group, number % 200).await {
            Ok(mut stream) => {
                // The start of a ClientHello that is never completed.
                let _ = stream.write_all(&[0x16, 3, 1, 2, 0, 1]).await;
                held.push_back((begun, stream));
            }
            Err(_) => refused += 1,
        }
        if held.len() > held_max {
            held.pop_front();
        }
        // On a slow machine all surplus handshakes have timed out when the flood ends, so look during it, too.
        if number % 100 == 0 && !saw_eviction {
            saw_eviction = count_surplus(&held, room.half_open).0 > 0;
        }
    }
    assert!(refused < ATTACKS / 10, "{refused} connections were not even taken");
    // Eleven responses include one on a connection opened after the flood, which shows that the
    // server has accepted all of the flood's connections.
    witness.await_answers(11).await;
    // The oldest handshakes were evicted: they are closed although they have not timed out.
    let (closed, open) = count_surplus(&held, room.half_open);
    eprintln!("{closed} gave way, {open} are about to");
    assert!(closed > 0 || open == 0, "{open} are open that have no place");
    assert!(saw_eviction || closed > 0, "no handshake was closed before its timeout");
    witness.check(group, "10,000 half-open handshakes").await;
}

/// Counts the closed and the open ones among the connections that exceed `limit` and have not reached their timeout.
fn count_surplus(held: &VecDeque<(Instant, TcpStream)>, limit: usize) -> (usize, usize) {
    let is_waiting = |error: std::io::Error| error.kind() == std::io::ErrorKind::WouldBlock;
    let is_closed = |stream: &TcpStream| !stream.try_read(&mut [0]).is_err_and(is_waiting);
    let surplus = held.iter().take(held.len().saturating_sub(limit));
    let seen = surplus.map(|(begun, stream)| (is_closed(stream), begun.elapsed()));
    let in_time = seen.filter(|(_, age)| *age < limits::HANDSHAKE_TIMEOUT);
    let (closed, open): (Vec<_>, Vec<_>) = in_time.partition(|(is_closed, _)| *is_closed);
    (closed.len(), open.len())
}

/// A raw HTTP/2 connection that can violate the protocol.
struct Raw {
    write: WriteHalf<TlsStream<TcpStream>>,
    /// Resolves when the server closes the connection, to the error code of its GOAWAY if it sent
    /// one.
    ended: tokio::task::JoinHandle<Option<u32>>,
}

impl Raw {
    async fn open(group: &Group) -> std::io::Result<Self> {
        let stream = group.anybody().dial().await.map_err(std::io::Error::other)?;
        let (read, mut write) = tokio::io::split(stream);
        write.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
        write.write_all(&frame(4, 0, 0, &[])).await?;
        Ok(Self { write, ended: task::spawn("raw-read", read_to_end(read)) })
    }
}

async fn read_to_end(mut read: ReadHalf<TlsStream<TcpStream>>) -> Option<u32> {
    let mut goaway = None;
    let mut head = [0; 9];
    while read.read_exact(&mut head).await.is_ok() {
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
        let mut payload = vec![0; length];
        if read.read_exact(&mut payload).await.is_err() {
            break;
        }
        if head[3] == 7 && length >= 8 {
            goaway = Some(u32::from_be_bytes(payload[4..8].try_into().expect("four bytes")));
        }
    }
    goaway
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = u32::try_from(payload.len()).expect("short").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the headers of a `Fleet.Status` request, encoded as HPACK literals without indexing.
fn call_headers() -> Vec<u8> {
    let text = |prefix: &[u8], value: &str| {
        let length = u8::try_from(value.len()).expect("short");
        [prefix, &[length], value.as_bytes()].concat()
    };
    [
        // POST and https, then `:path`, `:authority`, `content-type` and `te`.
        vec![0x83, 0x87],
        text(&[0x04], "/runyard.v1.Fleet/Status"),
        text(&[0x01], "runyard"),
        text(&[0x0f, 0x10], "application/grpc"),
        text(&[&[0x00, 2][..], b"te"].concat(), "trailers"),
    ]
    .concat()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: floods the port with 100,000 resets"]
async fn a38_http2_rapid_reset_closes_only_the_offending_connection() {
    const RESETS: u32 = 100_000;
    if runyard_testkit::delegate_to_own_process() {
        return;
    }
    // CVE-2023-44487 (rapid reset): repeatedly open a stream and reset it immediately.
    const CALM: u32 = 0xb;
    let _alone = Alone::wait().await;
    let group = Arc::new(Group::start().await);
    let witness = Witness::watch(&group).await;
    let headers = call_headers();
    let (mut sent, mut cut) = (0, 0);
    while sent < RESETS {
        let mut raw = Raw::open(&group).await.expect("a connection");
        let mut stream = 1;
        loop {
            let mut burst = Vec::new();
            for _ in 0..100 {
                burst.extend(frame(1, 0x5, stream, &headers));
                burst.extend(frame(3, 0, stream, &8_u32.to_be_bytes()));
                stream += 2;
                sent += 1;
            }
            if raw.write.write_all(&burst).await.is_err() {
                break;
            }
            // This is far more than the socket buffers hold, so the server has read most of them.
            assert!(stream < 600_000, "300,000 resets on one connection were put up with");
        }
        let goaway = tokio::time::timeout(scaled_timeout(DEADLINE), raw.ended).await;
        cut += u32::from(goaway.expect("it is closed").expect("no panic") == Some(CALM));
    }
    eprintln!("{cut} connections were told to calm down");
    assert!(cut > 0, "nobody was told why");
    // Resetting each stream after the server has started it is allowed, and costs only ordinary
    // work.
    let mut raw = Raw::open(&group).await.expect("a connection");
    for stream in (1..20_000).step_by(2) {
        let opened = raw.write.write_all(&frame(1, 0x5, stream, &headers)).await;
        tokio::task::yield_now().await;
        if opened.is_err()
            || raw.write.write_all(&frame(3, 0, stream, &8_u32.to_be_bytes())).await.is_err()
        {
            break;
        }
    }
    witness.check(group, "rapid reset").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a38_http2_continuation_flood_closes_connection() {
    if runyard_testkit::delegate_to_own_process() {
        return;
    }
    let _alone = Alone::wait().await;
    let group = Arc::new(Group::start().await);
    let witness = Witness::watch(&group).await;
    for _ in 0..20 {
        let mut raw = Raw::open(&group).await.expect("a connection");
        // A HEADERS frame without END_HEADERS, followed by endless CONTINUATION frames.
        let filler: Vec<u8> = [&[0x00, 2][..], b"xx", &[100], &[b'y'; 100]].concat().repeat(80);
        let mut open = raw.write.write_all(&frame(1, 0, 1, &call_headers())).await.is_ok();
        let mut frames = 0;
        while open {
            open = raw.write.write_all(&frame(9, 0, 1, &filler)).await.is_ok();
            frames += 1;
            assert!(frames < 20_000, "160 MB of headers were put up with");
        }
        let _ =
            tokio::time::timeout(scaled_timeout(DEADLINE), raw.ended).await.expect("it is closed");
    }
    witness.check(group, "endless headers").await;
}
