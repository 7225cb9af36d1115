//! Tests dataset versions, aliases and removal.

use runyard_state::CommandReply;
use runyard_types::encode;

use super::{add, alias, finalized, registered, remove, restore, step};
use crate::common::{TestEnv, project, retry};

fn resolve(env: &TestEnv, reference: &str) -> Result<u64, String> {
    let version = env.state.dataset_version(&project(), &reference.parse().expect("a reference"));
    version.map(|version| version.number).map_err(|error| error.to_string())
}

#[test]
fn only_content_that_differs_from_the_latest_version_makes_a_new_one() {
    let mut env = finalized();
    assert_eq!(env.ok(add("rows", "a")), registered(1, false));
    assert_eq!(env.ok(add("rows", "a")), registered(1, true));
    assert_eq!(env.ok(add("rows", "b")), registered(2, false));
    assert_eq!(env.ok(add("rows", "a")), registered(3, false), "`latest` is what was just added");
}

#[test]
fn numbers_of_removed_versions_are_never_reused() {
    let mut env = finalized();
    env.ok(add("rows", "a"));
    env.ok(add("rows", "b"));
    env.ok(remove("rows", Some(2)));
    assert_eq!(resolve(&env, "rows@latest"), Ok(1));
    assert!(resolve(&env, "rows@2").expect_err("removed").contains("rows@2 was removed by ann"));
    assert!(env.refused(alias("rows", "train", Some(2))).contains("was removed"));
    assert_eq!(env.ok(add("rows", "b")), registered(3, false));
    assert_eq!(env.ok(remove("rows", None)), CommandReply::Version(2));
    assert_eq!(env.refused(remove("rows", None)), "dataset `rows` not found");
    assert_eq!(env.ok(add("rows", "b")), registered(4, false));
    env.restart();
    env.check_replay();
}

#[test]
fn removal_names_the_run_the_version_or_the_alias_that_needs_it() {
    let mut env = finalized();
    env.ok(add("raw", "a"));
    assert!(env.refused(alias("raw", "latest", Some(1))).contains("cannot be an alias"));
    env.ok(alias("raw", "train", Some(1)));
    env.submit(&step("clean", "raw", "tidy"));
    assert!(env.refused(remove("raw", Some(1))).contains("raw@1: run clean-1 uses it"));
    restore(&mut env, "clean-1/work", "b");
    assert!(env.refused(remove("raw", None)).contains("dataset tidy@1 was made from it"));
    env.ok(remove("tidy", Some(1)));
    assert!(env.refused(remove("raw", None)).contains("the alias `train` points to it"));
    env.ok(alias("raw", "train", None));
    env.ok(remove("raw", None));
}

#[test]
fn run_whose_dataset_was_removed_cannot_be_retried() {
    let mut env = finalized();
    env.ok(add("raw", "a"));
    env.submit(&step("clean", "raw", "tidy"));
    env.cancel("clean-1");
    env.ok(remove("raw", None));
    let refusal = env.refused(runyard_state::Command::RetryRun(retry("clean-1", None)));
    assert!(refusal.contains("dataset://raw@1 has been removed"), "{refusal}");
}

#[test]
fn registry_needs_state_version_4_and_leaves_older_states_unchanged() {
    let mut env = TestEnv::with_nodes(1, 1);
    assert!(env.refused(add("rows", "a")).contains("runyard cluster finalize"));
    crate::deployments::promoted(&mut env);
    let version = encode(crate::deployments::model(&env).version(1).expect("a version"));
    let (version, state) = (String::from_utf8_lossy(&version), encode(&env.state));
    for field in ["principal", "bytes", "files", "made_from", "tags", "source", "description"] {
        assert!(!version.contains(field), "{field}");
    }
    for field in ["datasets", "data_triggers", "pinned"] {
        assert!(!String::from_utf8_lossy(&state).contains(field), "{field}");
    }
}
