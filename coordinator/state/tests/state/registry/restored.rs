//! Tests the numbers of dataset and model versions after a restore.

use runyard_state::check_invariants;
use runyard_types::TimestampMs;

use super::{add, add_model, alias, finalized, registered};
use crate::common::TestEnv;

#[test]
fn version_numbers_that_a_restore_may_have_lost_are_skipped() {
    let mut env = finalized();
    env.ok(add("reviews", "january"));
    env.ok(add_model("ranker", "january", None));

    env.state.rebootstrap(None);
    env.restart();
    assert_eq!(env.ok(add("reviews", "march")), registered(10_002, false));
    assert_eq!(env.ok(add("reviews", "april")), registered(10_003, false));
    assert_eq!(env.ok(add_model("ranker", "march", Some("best"))), registered(10_002, false));
    // The lost cluster may have had these too.
    assert_eq!(env.ok(add("unknown", "march")), registered(10_002, false));
    assert_eq!(env.ok(add_model("unknown", "march", None)), registered(10_002, false));

    env.ok(alias("reviews", "old", Some(1)));
    env.ok(alias("reviews", "new", Some(10_003)));
    env.refused(alias("reviews", "lost", Some(2)));

    env.state.rebootstrap(None);
    assert_eq!(env.ok(add("reviews", "may")), registered(20_004, false));
    assert_eq!(check_invariants(&env.state), []);
}

#[test]
fn later_restore_of_the_same_backup_skips_the_numbers_of_the_earlier_one() {
    for (age_ms, first_number) in [(60_000, 10_602), (120_000, 11_202)] {
        let mut env = finalized();
        env.ok(add("reviews", "january"));

        let now = TimestampMs(env.state.clock.unadjusted_wall.0 + age_ms);
        env.state.rebootstrap(None);
        env.state.skip_versions_by_age(now);
        env.restart();
        assert_eq!(env.ok(add("reviews", "march")), registered(first_number, false));
    }
}

#[test]
fn backup_of_an_older_release_skips_version_numbers_once_the_upgrade_is_finalized() {
    let mut env = TestEnv::with_nodes(1, 4);
    env.raise_version(4);
    env.state.rebootstrap(None);
    assert_eq!(env.ok(add("reviews", "january")), registered(1, false));

    env.finalize();
    assert_eq!(env.ok(add("reviews", "march")), registered(10_001, false));
}
