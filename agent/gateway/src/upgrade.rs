//! Tunnels upgraded connections such as WebSockets, copying bytes unchanged in both directions.

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_util::io::InspectReader;
use tokio_util::task::TaskTracker;

use crate::body::BoxError;
use crate::exchange::RequestAttempt;
use crate::health::Activity;
use crate::outcome::RequestEnding;
use crate::replica::ReplicaState;
use crate::upstream::Http1Exchange;
use crate::websocket::ReplicaSocket;

/// Spawns a task that waits for the client to upgrade, and then copies bytes until the connection
/// ends.
pub(crate) fn spawn_tunnel(
    tasks: &TaskTracker,
    client: OnUpgrade,
    replica: Http1Exchange,
    is_websocket: bool,
    attempt: RequestAttempt,
) {
    let tunnelling = async move {
        let (mut stream, received) = replica.into_tunnel();
        let state = &*attempt.replica;
        let (result, ending) = if is_websocket {
            let mut socket = ReplicaSocket::new(stream, &received);
            (tunnel(client, &mut socket, &received, state).await, socket.ending())
        } else {
            // In an unknown protocol, a fault cannot be told from an ordinary end.
            (tunnel(client, &mut stream, &received, state).await, RequestEnding::Success)
        };

        if let Err(error) = result {
            tracing::debug!(%error, "upgraded connection closed with an error");
        }
        attempt.finish(ending);
    };
    runyard_transport::task::spawn("gateway upgrade", tasks.track_future(tunnelling));
}

async fn tunnel(
    client: OnUpgrade,
    replica: &mut (impl AsyncRead + AsyncWrite + Unpin),
    received: &[u8],
    state: &ReplicaState,
) -> Result<(), BoxError> {
    let mut client = TokioIo::new(client.await?);
    client.write_all(received).await?;
    client.flush().await?;

    let mut replica = InspectReader::new(replica, |data: &[u8]| {
        if !data.is_empty() {
            state.record_activity(Activity::PROGRESS);
        }
    });
    tokio::io::copy_bidirectional(&mut client, &mut replica).await?;
    Ok(())
}
