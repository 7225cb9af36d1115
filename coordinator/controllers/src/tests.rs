//! Tests the controller loop: recovery from a panic, and cancellation when leadership ends.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use runyard_testkit::scaled_timeout;
use tokio_util::sync::CancellationToken;

use crate::testing::TestPeer;
use crate::{Guarded, RETRY_INTERVAL, ReconcileFn, run};

#[tokio::test]
async fn controller_pass_is_retried_after_panic() {
    static PASSES: AtomicU32 = AtomicU32::new(0);
    let stage = TestPeer::new().await;
    let breaks_once: ReconcileFn = |_| {
        Box::pin(async {
            assert!(PASSES.fetch_add(1, Ordering::Relaxed) > 0, "broken on purpose");
            std::future::pending().await
        })
    };
    let stop = CancellationToken::new();
    let passes =
        run("broken", RETRY_INTERVAL, breaks_once, Guarded::Pass, stage.ctx.clone(), stop.clone());
    let second = async {
        while PASSES.load(Ordering::Relaxed) < 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        stop.cancel();
    };
    let both = async { tokio::join!(passes, second) };
    tokio::time::timeout(scaled_timeout(Duration::from_secs(60)), both)
        .await
        .expect("it is made again");
}

/// A gate evaluation can take minutes, and no other coordinator can lead while a pass holds the
/// blob store.
#[tokio::test]
async fn f12_controller_pass_is_cancelled_on_leadership_loss() {
    let stage = TestPeer::new().await;
    let endless: ReconcileFn = |ctx| {
        Box::pin(async move {
            let _held = ctx;
            std::future::pending().await
        })
    };
    let stop = CancellationToken::new();
    let passes =
        run("endless", RETRY_INTERVAL, endless, Guarded::Pass, stage.ctx.clone(), stop.clone());
    let deposed = async { tokio::join!(passes, async { stop.cancel() }) };
    tokio::time::timeout(scaled_timeout(Duration::from_secs(20)), deposed)
        .await
        .expect("it lets go");
}
