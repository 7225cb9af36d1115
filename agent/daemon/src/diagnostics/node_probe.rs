//! Probes connectivity between this node and another, over the route that a gang's workers would
//! use.
//!
//! The coordinator picks two agents; one listens on a port and the other connects. The port is open
//! for seconds. A client without the probe's token gets no response, and no client gets more than
//! [`BYTES_MAX`]. The protocol calls the probe a `WayCheck`.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::{Duration, Instant};

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{CheckReport, WayCheck, WayReport};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use crate::client::AgentChannels;

/// Timeout for connecting and receiving the first byte. Allows two TCP connection attempts.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time that the port stays open, equal to how long the coordinator waits for both agents.
const LISTEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Time that a client has to send the token. Clients are served one at a time.
const TOKEN_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum duration of the throughput measurement. The data received by then suffices even on a
/// slow link.
const MEASURE_DURATION: Duration = Duration::from_millis(300);
const BYTES_MAX: u64 = 16 << 20;
/// Size of the read and write buffers.
const BUFFER_BYTES: usize = 64 << 10;

/// Runs one side of a probe and reports to the coordinator. The listener reports its port; the
/// connecting side reports the result. `ticket` ties a report to the coordinator's request.
pub(super) async fn handle_probe_request(channels: &AgentChannels, ticket: &str, check: &WayCheck) {
    // Only the connecting side is given a port.
    if check.port != 0 {
        return send_report(channels, ticket, probe(check).await).await;
    }

    match listen(check).await {
        Ok((listener, port)) => {
            send_report(channels, ticket, WayReport { port: port.into(), ..WayReport::default() })
                .await;
            // The connecting side reports its own failure.
            let _ = timeout(LISTEN_TIMEOUT, serve_probe(&listener, check)).await;
        }
        Err(error) => send_report(channels, ticket, failure_report(error.to_string())).await,
    }
}

async fn send_report(channels: &AgentChannels, ticket: &str, result: WayReport) {
    let report =
        CheckReport { ticket: ticket.to_owned(), way: Some(result), ..CheckReport::default() };
    let mut client = AgentClient::new(channels.unary());
    if let Err(status) = client.checked(report).await {
        tracing::debug!(%status, "failed to report node-to-node probe result");
    }
}

fn failure_report(reason: String) -> WayReport {
    WayReport { failed: reason, ..WayReport::default() }
}

/// Listens on any free port, as a gang's first worker does.
async fn listen(check: &WayCheck) -> io::Result<(TcpListener, u16)> {
    let wildcard: IpAddr = match check.address.parse() {
        Ok(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
        _ => Ipv4Addr::UNSPECIFIED.into(),
    };
    let listener = TcpListener::bind((wildcard, 0)).await?;
    let port = listener.local_addr()?.port();
    Ok((listener, port))
}

/// Serves the first client that sends the right token, then returns.
async fn serve_probe(listener: &TcpListener, check: &WayCheck) {
    let mut presented_token = vec![0; check.token.len()];
    while let Ok((mut stream, _)) = listener.accept().await {
        let read = timeout(TOKEN_TIMEOUT, stream.read_exact(&mut presented_token)).await;
        if matches!(read, Ok(Ok(_))) && presented_token == check.token.as_bytes() {
            // The first byte is the response. The payload is sent with it, because some routes
            // deliver only small packets.
            let payload = tokio::io::repeat(0).take(1 + check.bytes.min(BYTES_MAX));
            let mut payload = BufReader::with_capacity(BUFFER_BYTES, payload);
            // The client closes the connection once it has measured enough.
            let _ = tokio::io::copy_buf(&mut payload, &mut stream).await;
            return;
        }
    }
}

/// Connects to the listening node and measures the throughput.
async fn probe(check: &WayCheck) -> WayReport {
    match timeout(CONNECT_TIMEOUT, connect(check)).await {
        Ok(Ok(mut stream)) => {
            WayReport { bytes_per_second: measure(&mut stream).await, ..WayReport::default() }
        }
        Ok(Err(error)) if error.kind() == io::ErrorKind::UnexpectedEof => {
            failure_report("a different service responded at that address".to_owned())
        }
        Ok(Err(error)) => failure_report(error.to_string()),
        Err(_) => failure_report(format!("timed out after {} s", CONNECT_TIMEOUT.as_secs())),
    }
}

async fn connect(check: &WayCheck) -> io::Result<TcpStream> {
    let port = u16::try_from(check.port).map_err(io::Error::other)?;
    let mut stream = TcpStream::connect((check.address.as_str(), port)).await?;
    stream.write_all(check.token.as_bytes()).await?;
    stream.read_u8().await?;
    Ok(stream)
}

/// Returns the receive throughput in bytes per second, or 0 if nothing arrives.
async fn measure(stream: &mut TcpStream) -> u64 {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut bytes = 0_u64;
    let started_at = Instant::now();

    let receive = async {
        while let Ok(len @ 1..) = stream.read(&mut buffer).await {
            bytes += len as u64;
        }
    };
    let _ = timeout(MEASURE_DURATION, receive).await;
    (bytes as f64 / started_at.elapsed().as_secs_f64().max(1e-6)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn node_probe_measures_throughput_only_with_valid_token() {
        let address = "127.0.0.1".to_owned();
        let waits = WayCheck { token: "token".into(), address, port: 0, bytes: 1 << 20 };
        let (listener, port) = listen(&waits).await.expect("a port");
        let comes = WayCheck { port: port.into(), ..waits.clone() };
        let come = async {
            let stranger = WayCheck { token: "guess".into(), ..comes.clone() };
            assert_eq!(
                probe(&stranger).await,
                failure_report("a different service responded at that address".into())
            );
            let found = probe(&comes).await;
            assert!(found.failed.is_empty() && found.bytes_per_second > 0, "{found:?}");
        };
        tokio::join!(serve_probe(&listener, &waits), come);
        runyard_testkit::close_listener(listener);
        let found = probe(&comes).await;
        assert!(found.failed.contains("refused"), "{found:?}");
    }
}
