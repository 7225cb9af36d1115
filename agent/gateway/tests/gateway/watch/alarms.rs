//! Alarms when no revision is left to roll back to, and the baselines behind them.

use super::{CAT, DOG, alone, apply, restart, send, send_until_crossed, start, watch_field};
use crate::common::{Backend, with_status};

#[tokio::test]
async fn drift_of_a_first_revision_is_an_alarm_until_the_epoch_changes() {
    let drifting =
        Backend::start(|n, _| async move { with_status(200, if n <= 150 { CAT } else { DOG }) });
    let mut route = alone(1, &drifting.await, watch_field("label"));
    let env = start(&route).await;
    for epoch in 0..2 {
        let report = send_until_crossed(&env, 1).await;
        assert!(report.alarm.ends_with("for its first 100") && report.requests > 150, "{report:?}");
        assert_eq!((report.watch_epoch, report.signals[1].evidence), (epoch, 1.0));
        apply(&env, &route).await;
        send(&env, 5).await;
        assert_eq!(env.report(1).alarm, report.alarm);

        route.revisions[0].watch_epoch += 1;
        apply(&env, &route).await;
        let report = env.report(1);
        assert_eq!((report.alarm.as_str(), report.signals[1].evidence), ("", 0.0));
    }
}

#[tokio::test]
async fn baseline_outlives_the_old_revision_and_a_restart_but_not_a_damaged_file() {
    let env = start(&alone(1, &Backend::saying(CAT).await, watch_field("label"))).await;
    send(&env, 80).await;
    let route = alone(2, &Backend::saying(DOG).await, watch_field("label"));
    apply(&env, &route).await;
    send(&env, 1).await;

    let env = restart(env, None).await;
    apply(&env, &route).await;
    let report = send_until_crossed(&env, 2).await;
    assert!(report.alarm.ends_with("for the last 80 of revision 1"), "{report:?}");

    let env = restart(env, Some("{\"default/digits\": [")).await;
    apply(&env, &route).await;
    send(&env, 1).await;
    assert_eq!(env.report(2).signals[1].detail, "\"dog\" in 100 %; collecting a baseline");
}
