//! A peer that follows keeps up with the blobs that the leader writes, so that it can take over at once.

use std::sync::Arc;
use std::time::{Duration, Instant};

use runyard_blobs::LocalStore;
use tokio_util::sync::CancellationToken;

/// Between two looks at the shared folder.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// A look in a folder of many packs takes longer: the pause is at least so many times as long.
const REST: u32 = 200;
/// But never longer than this: whoever takes over has to read what came since.
const REST_MAX: Duration = Duration::from_secs(120);

/// Looks for new packs until `stop`. While this peer writes itself, there is nothing to look for.
pub(crate) async fn follow(store: Arc<LocalStore>, stop: CancellationToken) {
    let (mut failed, mut is_first) = (0_u32, true);
    loop {
        let (began, looking) = (Instant::now(), Arc::clone(&store));
        let looked = tokio::task::spawn_blocking(move || looking.look()).await;
        let pause = pause(began.elapsed(), is_first);
        match looked {
            Ok(Ok(())) => (failed, is_first) = (0, false),
            Ok(Err(error)) => {
                failed += 1;
                if failed.is_power_of_two() {
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(error, failed, "cannot keep up with the group's blobs");
                }
            }
            Err(_) => return,
        }
        tokio::select! {
            // Both cancel-safe: a token and a clock.
            () = stop.cancelled() => return,
            () = tokio::time::sleep(pause) => {}
        }
    }
}

/// The pause after a look that took so long. The first one reads the indexes of all packs, and tells nothing of the next.
fn pause(took: Duration, is_first: bool) -> Duration {
    if is_first { POLL_INTERVAL } else { took.saturating_mul(REST).clamp(POLL_INTERVAL, REST_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_look_is_no_reason_to_stop_looking() {
        let seconds = Duration::from_secs;
        assert_eq!(pause(seconds(300), true), POLL_INTERVAL, "many packs were there at the start");
        assert_eq!(pause(Duration::from_millis(1), false), POLL_INTERVAL);
        assert_eq!(pause(Duration::from_millis(100), false), seconds(20));
        assert_eq!(pause(seconds(60), false), REST_MAX, "the file server was busy for a while");
    }
}
