//! Tunnels upgraded connections such as WebSockets, copying bytes unchanged in both directions.

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio_util::task::TaskTracker;

use crate::exchange::RequestAttempt;

/// Spawns a task that waits for both sides to upgrade, and then copies bytes between them until the
/// connection ends.
pub(crate) fn join(
    tasks: &TaskTracker,
    user: OnUpgrade,
    replica: OnUpgrade,
    exchange: RequestAttempt,
) {
    let both = async move {
        let (user, replica) = match tokio::try_join!(user, replica) {
            Ok(both) => both,
            Err(error) => {
                tracing::debug!(%error, "connection upgrade failed");
                return exchange.settle(false);
            }
        };
        let (mut user, mut replica) = (TokioIo::new(user), TokioIo::new(replica));
        if let Err(error) = tokio::io::copy_bidirectional(&mut user, &mut replica).await {
            // Usually one side disconnected abruptly. Which side is at fault cannot be determined.
            tracing::debug!(%error, "upgraded connection closed with an error");
        }
        exchange.settle(false);
    };
    runyard_transport::task::spawn("gateway upgrade", tasks.track_future(both));
}
