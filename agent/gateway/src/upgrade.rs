//! Tunnels upgraded connections such as WebSockets, copying bytes unchanged in both directions.

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_util::io::InspectReader;

use crate::body::BoxError;
use crate::connections::OpenConnections;
use crate::exchange::RequestAttempt;
use crate::health::Activity;
use crate::outcome::RequestEnding;
use crate::upstream::Http1Exchange;
use crate::websocket::ReplicaSocket;

/// Spawns a task that waits for the client to upgrade, and then copies bytes until the connection
/// ends.
pub(crate) fn spawn_tunnel(
    tasks: &OpenConnections,
    client: OnUpgrade,
    replica: Http1Exchange,
    is_websocket: bool,
    attempt: RequestAttempt,
) {
    let tunnelling = async move {
        let (stream, received) = replica.into_tunnel();
        let state = &*attempt.replica;
        let (result, ending) = if is_websocket {
            let mut socket = ReplicaSocket::new(stream, &received, state);
            (tunnel(client, &mut socket, &received).await, socket.ending())
        } else {
            // In an unknown protocol, a ping cannot be told from data, nor a fault from an end.
            let mut stream = InspectReader::new(stream, |data: &[u8]| {
                if !data.is_empty() {
                    state.record_activity(Activity::PROGRESS);
                }
            });
            (tunnel(client, &mut stream, &received).await, RequestEnding::Success)
        };

        if let Err(error) = result {
            tracing::debug!(%error, "upgraded connection closed with an error");
        }
        attempt.finish(ending);
    };
    runyard_transport::task::spawn("gateway upgrade", tasks.track(tunnelling));
}

async fn tunnel(
    client: OnUpgrade,
    replica: &mut (impl AsyncRead + AsyncWrite + Unpin),
    received: &[u8],
) -> Result<(), BoxError> {
    let mut client = TokioIo::new(client.await?);
    client.write_all(received).await?;
    client.flush().await?;

    tokio::io::copy_bidirectional(&mut client, replica).await?;
    Ok(())
}
