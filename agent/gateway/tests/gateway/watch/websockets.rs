//! The outcome of a WebSocket depends on how it closes.

use http::Response;
use hyper_util::rt::TokioIo;
use runyard_gateway::Outcomes;
use runyard_transport::task;
use runyard_types::WatchSettings;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{alone, canary, start, until_crossed};
use crate::common::{Backend, Env, text};

const NOTHING: &[u8] = &[];
const MESSAGE: &[u8] = &[0x81, 1, b'a'];
const CLOSE_NORMAL: &[u8] = &[0x88, 2, 0x03, 0xe8];
const CLOSE_POLICY: &[u8] = &[0x88, 2, 0x03, 0xf0];
const CLOSE_INTERNAL: &[u8] = &[0x88, 2, 0x03, 0xf3];

/// Starts a server that answers the first message with `reply`, or disconnects if there is none.
async fn server(reply: Option<&'static [u8]>) -> Backend {
    Backend::start(move |_, mut request| async move {
        let upgrade = hyper::upgrade::on(&mut request);
        task::spawn("websocket", async move {
            let mut socket = TokioIo::new(upgrade.await.expect("an upgrade"));
            socket.read_exact(&mut [0; MESSAGE.len()]).await.expect("a message");
            if let Some(reply) = reply {
                socket.write_all(reply).await.expect("room");
                let _ = socket.read_to_end(&mut Vec::new()).await;
            }
        });
        let response = Response::builder().status(101).header("connection", "upgrade");
        response.header("upgrade", "websocket").body(text("")).expect("a response")
    })
    .await
}

/// Sends a message, waits for a reaction if `waits`, sends `farewell` and disconnects.
async fn session(env: &Env, waits: bool, farewell: &[u8]) {
    let mut stream = TcpStream::connect(env.gateway.address()).await.expect("a connection");
    let head =
        "GET /digits/ HTTP/1.1\r\nhost: x\r\nconnection: upgrade\r\nupgrade: websocket\r\n\r\n";
    stream.write_all(head.as_bytes()).await.expect("room");
    let mut answer = Vec::new();
    while !answer.ends_with(b"\r\n\r\n") {
        answer.push(stream.read_u8().await.expect("a head"));
    }

    stream.write_all(MESSAGE).await.expect("room");
    if waits {
        let _ = stream.read_u8().await;
    }
    let _ = stream.write_all(farewell).await;
    let _ = stream.shutdown().await;
    let _ = stream.read_to_end(&mut answer).await;
}

#[tokio::test]
async fn first_close_decides_the_outcome() {
    let none = Outcomes::default();
    for (reply, farewell, expected) in [
        (Some(MESSAGE), CLOSE_NORMAL, Outcomes { success: 1, ..none }),
        (Some(CLOSE_NORMAL), NOTHING, Outcomes { success: 1, ..none }),
        (Some(CLOSE_POLICY), CLOSE_NORMAL, Outcomes { client_error: 1, ..none }),
        (Some(CLOSE_INTERNAL), CLOSE_NORMAL, Outcomes { server_error: 1, ..none }),
        (None, NOTHING, Outcomes { server_error: 1, ..none }),
        (Some(MESSAGE), NOTHING, Outcomes { abandoned: 1, ..none }),
        (Some(NOTHING), CLOSE_NORMAL, Outcomes { abandoned: 1, ..none }),
    ] {
        let env = start(&alone(1, &server(reply).await, WatchSettings::default())).await;
        session(&env, reply != Some(NOTHING), farewell).await;
        let report = env.until(1, "closed", |report| report.in_flight == 0).await;
        assert_eq!(
            (report.outcomes, report.errors),
            (expected, expected.server_error),
            "{reply:?}"
        );
    }
}

#[tokio::test]
async fn canary_that_drops_every_websocket_is_rolled_back() {
    let (old, new) = (server(Some(MESSAGE)).await, server(None).await);
    let env = start(&canary(&old, &new, 300, WatchSettings::default())).await;
    let report = until_crossed(&env, 2, async || session(&env, true, CLOSE_NORMAL).await).await;
    assert!(report.rollback_reason.contains("errors came from revision 2"), "{report:?}");
}
