//! Tests that a snapshot transfer resumes after repeated disconnects.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use runyard_cluster::join::join;
use runyard_datadir::init::init;
use runyard_state::entity::TokenKind;
use runyard_state::{Command, CreateToken, STATE_VERSION};
use runyard_transport::task;
use runyard_transport::token::JoinToken;
use runyard_types::{Digest, DurationMs};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use crate::testing::listening::{serve, until};

/// The proxy cuts a connection after this many bytes.
const CUT_AFTER: u64 = 1 << 20;
/// Number of connections to cut. Later ones are left alone.
const CUTS: u64 = 5;
/// The state holds at least `TOKENS` tokens with notes of `NOTE` bytes each.
const TOKENS: usize = 12;
const NOTE: usize = 600_000;

/// Traffic counters of the proxy in front of a coordinator's peer port.
#[derive(Debug, Default)]
struct ProxyCounters {
    bytes: AtomicU64,
    cuts: AtomicU64,
}

/// Proxies one connection to `to`, cutting it like a failing network. Bytes forwarded before the
/// cut still arrive.
async fn carry(
    caller: TcpStream,
    to: SocketAddr,
    passed: Arc<ProxyCounters>,
) -> std::io::Result<()> {
    let (mut from_caller, mut to_caller) = caller.into_split();
    let (mut answers, mut asked) = TcpStream::connect(to).await?.into_split();
    let asking = tokio::io::copy(&mut from_caller, &mut asked);
    let answering = async {
        let (mut buffer, mut came) = (vec![0; 16 << 10], 0);
        loop {
            let count = answers.read(&mut buffer).await? as u64;
            if count == 0 {
                return Ok(());
            }
            to_caller.write_all(&buffer[..count as usize]).await?;
            came += count;
            passed.bytes.fetch_add(count, Ordering::Relaxed);
            if came >= CUT_AFTER && passed.cuts.load(Ordering::Relaxed) < CUTS {
                passed.cuts.fetch_add(1, Ordering::Relaxed);
                return to_caller.shutdown().await;
            }
        }
    };
    tokio::select! {
        asked = asking => asked.map(drop),
        answered = answering => answered,
    }
}

/// Returns a distinct text of `NOTE` bytes for each `number`.
fn note(number: usize) -> String {
    let digests = (0..NOTE / 64).map(|part| Digest::of(format!("{number} {part}").as_bytes()));
    digests.map(|digest| digest.to_string()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn f19_snapshot_transfer_resumes_after_repeated_disconnects() {
    let root = tempfile::tempdir().expect("a folder");
    let (home, blobs) = (root.path().join("1"), root.path().join("blobs"));
    let made = init(&home).expect("a group");
    // The coordinator advertises an address at which only the proxy listens.
    let first = serve(&home, &blobs, "127.0.0.2").await.expect("starts");
    let behind = first.peer_address.expect("it answers others");
    let door = TcpListener::bind(("127.0.0.2", behind.port())).await.expect("a port");
    let passed = Arc::new(ProxyCounters::default());
    let counted = Arc::clone(&passed);
    drop(task::spawn("door", async move {
        while let Ok((caller, _)) = door.accept().await {
            drop(task::spawn("carry", carry(caller, behind, Arc::clone(&counted))));
        }
    }));

    let ctx = first.ctx();
    let create = async |id: &str, kind, hash, name| {
        let (id, principal, ttl) = (id.to_owned(), "test".to_owned(), Some(DurationMs(3_600_000)));
        let command = Command::CreateToken(CreateToken { id, kind, name, hash, ttl, principal });
        ctx.replicated.propose(command).await.expect("it leads");
    };
    until("a new group", || {
        (ctx.replicated.local_view().state.version == STATE_VERSION).then_some(())
    })
    .await;
    for number in 0..TOKENS {
        let (id, note) = (format!("note-{number}"), note(number));
        create(&id, TokenKind::AgentJoin, Digest::of(id.as_bytes()), note).await;
    }
    let token = JoinToken::generate(made.ca_pin.parse().expect("a pin"));
    create(token.id.as_str(), TokenKind::PeerJoin, token.hash(), String::new()).await;
    let home = root.path().join("2");
    join(&home, &token, &[first.address.to_string()]).await.expect("enters");
    let second = serve(&home, &blobs, "127.0.0.1").await.expect("starts");
    let follows = second.ctx();
    until("all of the state", || {
        let has_all = follows.replicated.local_view().state.tokens.size() >= TOKENS;
        has_all.then_some(())
    })
    .await;

    assert_eq!(passed.cuts.load(Ordering::Relaxed), CUTS);
    // Restarting from the beginning each time would have transferred at least 50% more.
    let (came, state) = (passed.bytes.load(Ordering::Relaxed), (TOKENS * NOTE) as u64);
    assert!((state..state * 5 / 4).contains(&came), "{came} bytes came for {state}");
}
