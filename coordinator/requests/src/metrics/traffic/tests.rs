//! Tests the counts across restarts of gateways and changes of the leader.

use std::sync::Arc;

use runyard_support::wall_ms;
use runyard_test_peer::BarePeer;
use runyard_test_state::StateFixture;
use runyard_test_state::deployments::{gateway_report, serving_fixture};
use runyard_testkit::scaled_timeout;
use runyard_types::ProjectName;
use tokio_util::sync::CancellationToken;

use super::*;

/// A time after the fixture's revision was created, at the start of a period.
const NOW_MS: u64 = 6_000_000 * PERIOD_MS;

fn record(meter: &TrafficMeter, env: &StateFixture, node: &str, successes: u64, now_ms: u64) {
    let node = node.parse().expect("a name");
    meter.record(&env.state, &node, &[gateway_report(successes, 0)], now_ms);
}

fn requests(meter: &TrafficMeter) -> u64 {
    meter.totals().iter().map(|(_, counts)| counts.requests).sum()
}

fn successes_by_period(meter: &TrafficMeter, env: &StateFixture, now_ms: u64) -> Vec<(u64, u64)> {
    let name = "digits".parse().expect("a name");
    let deployment = env.state.deployment(&ProjectName::default_project(), &name).expect("found");
    let samples = meter.last_day(deployment, now_ms).samples;
    samples.iter().map(|sample| (sample.start_ms, sample.outcomes["success"])).collect()
}

#[test]
fn totals_keep_growing_when_one_of_two_gateways_restarts() {
    let (meter, env) = (TrafficMeter::default(), serving_fixture());
    for (node, reported, total) in
        [("a", 100, 100), ("b", 50, 150), ("a", 3, 153), ("b", 50, 153), ("a", 10, 160)]
    {
        record(&meter, &env, node, reported, NOW_MS);
        assert_eq!(requests(&meter), total, "after {reported} at {node}");
    }
}

#[test]
fn new_term_does_not_count_the_requests_of_other_terms() {
    let (meter, env) = (TrafficMeter::default(), serving_fixture());
    record(&meter, &env, "a", 100, NOW_MS);

    meter.begin_term(NOW_MS);
    record(&meter, &env, "a", 5_000, NOW_MS);
    record(&meter, &env, "a", 5_007, NOW_MS);
    assert_eq!(requests(&meter), 107);
    assert_eq!(successes_by_period(&meter, &env, NOW_MS), [(NOW_MS, 7)]);
}

#[test]
fn history_has_only_the_last_days_periods_with_requests() {
    let (meter, env) = (TrafficMeter::default(), serving_fixture());
    for (reported, period) in [(1, 0), (3, 0), (3, 1), (7, 2)] {
        record(&meter, &env, "a", reported, NOW_MS + period * PERIOD_MS + 9);
    }
    let last = (NOW_MS + 2 * PERIOD_MS, 4);
    assert_eq!(successes_by_period(&meter, &env, last.0), [(NOW_MS, 3), last]);
    assert_eq!(successes_by_period(&meter, &env, NOW_MS + HISTORY_MS), [last]);

    meter.prune(&env.state, NOW_MS + 2 * HISTORY_MS);
    assert_eq!((meter.samples().len(), requests(&meter)), (0, 7), "the revision still serves");
    meter.prune(&State::default(), NOW_MS + 2 * HISTORY_MS);
    assert_eq!(meter.totals(), []);
}

#[test]
fn odd_reports_neither_panic_nor_add_series() {
    let (meter, env) = (TrafficMeter::default(), serving_fixture());
    let huge = RevisionReport {
        latency_ms: [(0, u64::MAX), (1, u64::MAX), (7, 2), (u32::MAX - 1, 3)].into(),
        outcomes: [("other".to_owned(), 1)].into(),
        ..gateway_report(u64::MAX, 0)
    };
    let unknown = RevisionReport { revision: 9, ..huge.clone() };
    let invalid = RevisionReport { deployment: "\n".into(), ..huge.clone() };
    let reports = [huge, unknown, invalid];
    for node in ["a", "b"] {
        meter.record(&env.state, &node.parse().expect("a name"), &reports, NOW_MS);
    }

    let [(_, counts)] = &meter.totals()[..] else { panic!("{:?}", meter.totals()) };
    let buckets: Vec<_> = counts.latency_ms().filter(|(_, count)| *count > 0).collect();
    assert_eq!(buckets, [(1, u64::MAX), (10, 4), (u32::MAX, 6)]);
}

#[tokio::test]
async fn next_term_continues_the_stored_history() {
    let (env, dir) = (serving_fixture(), tempfile::tempdir().expect("a folder"));
    let server = BarePeer::start_with_state(env.state.clone(), dir).await;
    let (replicated, store) = (&server.ctx.replicated, &server.ctx.store);
    let now_ms = wall_ms();
    let earlier = TrafficMeter::default();
    record(&earlier, &env, "a", 5, now_ms);
    history_file::save(store, &earlier.samples()).expect("it is saved");

    let (meter, stop) = (Arc::new(TrafficMeter::default()), CancellationToken::new());
    let term =
        history_file::run(Arc::clone(&meter), replicated.clone(), Arc::clone(store), stop.clone());
    let traffic = async {
        while meter.samples().is_empty() {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        record(&meter, &env, "b", 2, now_ms);
        stop.cancel();
    };
    let both = async { tokio::join!(term, traffic) };
    tokio::time::timeout(scaled_timeout(std::time::Duration::from_secs(60)), both)
        .await
        .expect("it is loaded");

    let stored = history_file::load(store).expect("it is read");
    assert_eq!(stored.iter().map(|sample| sample.counts.requests).collect::<Vec<_>>(), [7]);

    store.raw_files().put("traffic/last-day", "rotten").expect("it is written");
    assert_eq!(history_file::load(store).expect("it is read"), []);
}
