//! The way between this host and another one, as the workers of a gang would take it.
//!
//! Of two agents that the coordinator chooses, one waits at a port for the other. That is open for seconds, and whoever comes
//! without their token gets no answer, and nobody more than [`BYTES_MAX`].

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{CheckReport, WayCheck, WayReport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::client::AgentChannels;

/// How long the other one may take to answer: its host is asked twice to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the port is open at most: as long as the coordinator waits for both.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Whoever comes has so long to show the token. The next one waits for him.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(1);
/// How long is measured: what comes meanwhile on a slow way is enough.
const MEASURE_DURATION: Duration = Duration::from_millis(300);
const BYTES_MAX: u64 = 16 << 20;
/// Bytes that are read and written in one go.
const BUFFER_BYTES: usize = 64 << 10;

/// Answers the coordinator: as the one that waits, at first where.
pub(super) async fn handle_probe_request(channels: &AgentChannels, ticket: &str, check: &WayCheck) {
    if check.port != 0 {
        return send_report(channels, ticket, probe(check).await).await;
    }
    match listen(check).await {
        Ok((listener, port)) => {
            send_report(channels, ticket, WayReport { port: port.into(), ..WayReport::default() })
                .await;
            // Who did not come says so himself.
            let _ = timeout(LISTEN_TIMEOUT, serve_probe(&listener, check)).await;
        }
        Err(error) => send_report(channels, ticket, failed(error.to_string())).await,
    }
}

async fn send_report(channels: &AgentChannels, ticket: &str, way: WayReport) {
    let report =
        CheckReport { ticket: ticket.to_owned(), way: Some(way), ..CheckReport::default() };
    let mut client = AgentClient::new(channels.unary());
    if let Err(status) = client.checked(report).await {
        tracing::debug!(%status, "nobody took what was found of the way to another node");
    }
}

fn failed(why: String) -> WayReport {
    WayReport { failed: why, ..WayReport::default() }
}

/// Any free port, as a gang's first worker is given one.
async fn listen(check: &WayCheck) -> io::Result<(TcpListener, u16)> {
    let any: IpAddr = match check.address.parse() {
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let listener = TcpListener::bind((any, 0)).await?;
    let port = listener.local_addr()?.port();
    Ok((listener, port))
}

/// Answers whoever shows the token, once.
async fn serve_probe(listener: &TcpListener, check: &WayCheck) {
    let mut shown = vec![0; check.token.len()];
    while let Ok((mut stream, _)) = listener.accept().await {
        let read = timeout(TOKEN_TIMEOUT, stream.read_exact(&mut shown)).await;
        if matches!(read, Ok(Ok(_))) && shown == check.token.as_bytes() {
            // A byte for the answer. The others go with it: on some ways only small packets arrive.
            let all = tokio::io::repeat(0).take(1 + check.bytes.min(BYTES_MAX));
            let mut all = BufReader::with_capacity(BUFFER_BYTES, all);
            // The other one closes it when it knows enough.
            let _ = tokio::io::copy_buf(&mut all, &mut stream).await;
            return;
        }
    }
}

/// Goes to the one that waits.
async fn probe(check: &WayCheck) -> WayReport {
    match timeout(CONNECT_TIMEOUT, connect(check)).await {
        Ok(Ok(mut stream)) => {
            WayReport { bytes_per_second: measure(&mut stream).await, ..WayReport::default() }
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            failed("somebody else answers there".to_owned())
        }
        Ok(Err(error)) => failed(error.to_string()),
        Err(_) => failed(format!("no answer within {} s", CONNECT_TIMEOUT.as_secs())),
    }
}

async fn connect(check: &WayCheck) -> io::Result<TcpStream> {
    let port = u16::try_from(check.port).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect((check.address.as_str(), port)).await?;
    stream.write_all(check.token.as_bytes()).await?;
    stream.read_u8().await?;
    Ok(stream)
}

/// Bytes a second; 0 if none come.
async fn measure(stream: &mut TcpStream) -> u64 {
    let (mut part, mut bytes, begun) = (vec![0; BUFFER_BYTES], 0_u64, Instant::now());
    let all = async {
        while let Ok(more @ 1..) = stream.read(&mut part).await {
            bytes += more as u64;
        }
    };
    let _ = timeout(MEASURE_DURATION, all).await;
    (bytes as f64 / begun.elapsed().as_secs_f64().max(1e-6)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_shows_the_token_learns_how_fast_the_way_is_and_nobody_else_gets_an_answer() {
        let address = "127.0.0.1".to_owned();
        let waits = WayCheck { token: "token".into(), address, port: 0, bytes: 1 << 20 };
        let (listener, port) = listen(&waits).await.expect("a port");
        let comes = WayCheck { port: port.into(), ..waits.clone() };
        let come = async {
            let stranger = WayCheck { token: "guess".into(), ..comes.clone() };
            assert_eq!(probe(&stranger).await, failed("somebody else answers there".into()));
            let found = probe(&comes).await;
            assert!(found.failed.is_empty() && found.bytes_per_second > 0, "{found:?}");
        };
        tokio::join!(serve_probe(&listener, &waits), come);
        drop(listener);
        let found = probe(&comes).await;
        assert!(found.failed.contains("refused"), "{found:?}");
    }
}
