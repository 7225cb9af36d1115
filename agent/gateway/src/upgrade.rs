//! Tunnels upgraded connections such as WebSockets, copying bytes unchanged in both directions.

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt as _;
use tokio_util::task::TaskTracker;

use crate::body::BoxError;
use crate::exchange::RequestAttempt;
use crate::upstream::Http1Exchange;

/// Spawns a task that waits for the client to upgrade, and then copies bytes until the connection
/// ends.
pub(crate) fn spawn_tunnel(
    tasks: &TaskTracker,
    client: OnUpgrade,
    replica: Http1Exchange,
    attempt: RequestAttempt,
) {
    let tunnelling = async move {
        if let Err(error) = tunnel(client, replica).await {
            // Usually one side disconnected abruptly. Which side is at fault cannot be determined.
            tracing::debug!(%error, "upgraded connection closed with an error");
        }
        attempt.finish(/* is_error */ false);
    };
    runyard_transport::task::spawn("gateway upgrade", tasks.track_future(tunnelling));
}

async fn tunnel(client: OnUpgrade, replica: Http1Exchange) -> Result<(), BoxError> {
    let mut client = TokioIo::new(client.await?);
    let (mut replica, received) = replica.into_tunnel();
    client.write_all(&received).await?;
    client.flush().await?;
    tokio::io::copy_bidirectional(&mut client, &mut replica).await?;
    Ok(())
}
