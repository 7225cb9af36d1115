//! Tests the numbers of dataset and model versions after a restore.

use runyard_state::check_invariants;

use super::{add, add_model, alias, finalized, registered};
use crate::common::TestEnv;

#[test]
fn version_numbers_that_a_restore_may_have_lost_are_skipped() {
    let mut env = finalized();
    env.ok(add("reviews", "january"));
    env.ok(add_model("ranker", "january", None));

    env.state.rebootstrap(None);
    env.restart();
    assert_eq!(env.ok(add("reviews", "march")), registered(11_001, false));
    assert_eq!(env.ok(add("reviews", "april")), registered(11_002, false));
    assert_eq!(env.ok(add_model("ranker", "march", Some("best"))), registered(11_001, false));
    // The lost cluster may have had these too.
    assert_eq!(env.ok(add("unknown", "march")), registered(11_001, false));
    assert_eq!(env.ok(add_model("unknown", "march", None)), registered(11_001, false));

    env.ok(alias("reviews", "old", Some(1)));
    env.ok(alias("reviews", "new", Some(11_002)));
    env.refused(alias("reviews", "lost", Some(2)));

    env.state.rebootstrap(None);
    assert_eq!(env.ok(add("reviews", "may")), registered(22_001, false));
    assert_eq!(check_invariants(&env.state), []);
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
