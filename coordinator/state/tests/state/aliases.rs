//! Tests manual changes to aliases.

use runyard_state::{Command, SetAlias};

use super::common::{TestEnv, project};
use super::deployments::promoted;

fn set(alias: &str, version: Option<u64>, reason: Option<&str>) -> Command {
    Command::SetAlias(SetAlias {
        project: project(),
        model: "digits".parse().expect("a name"),
        alias: alias.parse().expect("a name"),
        version,
        principal: "ann".into(),
        override_reason: reason.map(str::to_owned),
        expected_revision: None,
        task: None,
    })
}

fn two_versions() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 1);
    promoted(&mut env);
    promoted(&mut env);
    env
}

#[test]
fn moving_protected_alias_manually_requires_reason() {
    let mut env = two_versions();
    assert_eq!(env.champion(), Some(2));
    for reason in [None, Some(""), Some("  ")] {
        for version in [Some(1), None] {
            let refused = env.refused(set("champion", version, reason));
            assert!(refused.contains("digits@champion is protected"), "{refused}");
        }
    }
    env.ok(set("champion", Some(1), Some("the labels were wrong")));
    assert_eq!(env.champion(), Some(1));
    let moves = &env.state.models.first().expect("one").1.aliases["champion"].moves;
    assert_eq!(moves.last().expect("a move").by, "ann, overriding: the labels were wrong");
}

#[test]
fn alias_keeps_only_last_move_after_cluster_finalize() {
    let mut env = two_versions();
    let moves = |env: &TestEnv| -> Vec<u64> {
        let alias = &env.state.models.first().expect("one").1.aliases["champion"];
        alias.moves.iter().map(|moved| moved.version).collect()
    };
    assert_eq!(moves(&env), [1, 2]);
    env.finalize();
    env.ok(set("champion", Some(1), Some("the labels were wrong")));
    assert_eq!(moves(&env), [1]);
}

#[test]
fn unprotected_alias_can_be_created_moved_and_deleted() {
    let mut env = two_versions();
    env.ok(set("latest", Some(1), None));
    env.ok(set("latest", Some(2), None));
    env.ok(set("latest", None, None));
    assert_eq!(env.refused(set("latest", None, None)), "alias `digits@latest` not found");
    assert_eq!(env.refused(set("latest", Some(3), None)), "model version `digits@3` not found");
    assert_eq!(env.refused(set("latest", Some(0), None)), "model version `digits@0` not found");
}

#[test]
fn alias_move_checks_expected_revision() {
    let mut env = two_versions();
    let expecting = |version: Option<u64>, revision: u64| {
        let Command::SetAlias(set) = set("canary", version, None) else { unreachable!() };
        Command::SetAlias(SetAlias { expected_revision: Some(revision), ..set })
    };
    let revision = |env: &TestEnv| {
        let model = env.state.model(&project(), &"digits".parse().expect("a name"));
        model.and_then(|model| model.aliases.get("canary")).map_or(0, |alias| alias.revision)
    };
    env.ok(expecting(Some(1), 0));
    let first = revision(&env);
    let refused = env.refused(expecting(Some(2), 0));
    assert!(refused.contains("changed concurrently"), "{refused}");
    env.ok(expecting(Some(2), first));
    env.refused(expecting(Some(1), first));
    env.ok(expecting(None, revision(&env)));
    env.refused(expecting(Some(1), first));
    env.ok(expecting(Some(1), 0));
    assert!(revision(&env) > first, "no revision comes twice");
}
