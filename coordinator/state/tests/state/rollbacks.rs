//! Tests rollbacks whose target is no longer running. The target is recreated, and nothing is
//! stopped just because it is missing.

use proptest::prelude::*;
use runyard_state::entity::VersionStatus::{RolledBack, Served};
use runyard_state::{Command, CommandReply, RevisionOutcome, RevisionStep};
use runyard_testkit::case_count;

use super::alias_tracking::set_alias;
use super::common::{TestEnv, cancel, failure};
use super::deployments::{
    advance, back, bad, cluster, deploy, model, promoted, report, rollout, serve, states, status,
    stop_replicas,
};
use super::properties::{Draw, deployment};

fn failed(revision: u32) -> Command {
    report(revision, RevisionOutcome::Failed { reason: "not ready".into() })
}

/// Creates a deployment in which revision 2 serves and revision 1 is retired.
fn nothing_warm() -> TestEnv {
    let mut env = cluster();
    serve(&mut env);
    serve(&mut env);
    env.ok(advance(1, RevisionStep::Retire));
    stop_replicas(&mut env);
    env
}

/// Creates a deployment in which revision 1 was stopped for revision 2, which failed, and was then
/// recreated as revision 3.
fn brought_back() -> TestEnv {
    let mut env = cluster();
    serve(&mut env);
    rollout(&mut env);
    env.ok(advance(2, RevisionStep::MakeRoom));
    stop_replicas(&mut env);
    env.ok(failed(2));
    stop_replicas(&mut env);
    env
}

#[test]
fn recreated_revision_keeps_serving_despite_repeated_replica_failures() {
    let mut env = brought_back();
    for number in 1..=8 {
        let attempt = env.place("digits@3/replica[0]", &["n1"]).to_string();
        env.finish(&attempt, failure());
        env.release(&attempt);
        assert_eq!(env.state_of("digits@3/replica[0]"), "queued", "after {number} failures");
        env.pass(120_000);
    }
    assert_eq!(
        (states(&env), env.deployment().serving),
        (vec!["retired", "failed", "serving"], Some(3))
    );
    // A new rollout does not have to wait for the recreated revision.
    assert_eq!(env.ok(deploy(1, None)), CommandReply::Revision(4));
}

/// A recreated revision is marked as serving before any replica runs, and its replicas may never
/// run.
#[test]
fn redeploy_reuses_recreated_revision_only_once_a_replica_runs() {
    let again = |env: &mut TestEnv| {
        let stage = format!("{}/serve", promoted(env));
        let Command::Deploy(mut command) = deploy(1, Some(&stage)) else {
            unreachable!("it is a deploy")
        };
        command.spec = env.deployment().revisions[2].spec.clone();
        (env.ok(Command::Deploy(command)), env.state_of(&stage))
    };
    assert_eq!(again(&mut brought_back()), (CommandReply::Revision(4), "running"));
    let mut env = brought_back();
    env.place("digits@3/replica[0]", &["n1"]);
    env.run_worker("digits@3/replica[0].1:0");
    assert_eq!(again(&mut env), (CommandReply::Revision(3), "succeeded"));
}

#[test]
fn late_gateway_rollback_to_retired_revision_keeps_current_one_serving() {
    let mut env = nothing_warm();
    env.ok(report(2, bad()));
    assert_eq!(states(&env), ["retired", "serving", "starting"]);
    assert_eq!((env.deployment().serving, env.champion()), (Some(2), Some(1)));
    assert_eq!(env.state_of("digits@2/replica[0]"), "running", "a bad one is better than none");
    env.ok(advance(3, RevisionStep::Serving));
    assert_eq!(states(&env), ["retired", "rolled_back", "serving"]);
}

#[test]
fn gateway_rollback_waits_for_rollout_in_progress() {
    let mut env = nothing_warm();
    rollout(&mut env);
    env.ok(report(2, bad()));
    assert_eq!((states(&env), env.champion()), (vec!["retired", "serving", "starting"], Some(3)));
    env.ok(advance(3, RevisionStep::Canary));
    env.ok(advance(3, RevisionStep::Serving));
    assert_eq!(states(&env), ["retired", "rolled_back", "serving"]);
}

#[test]
fn rollback_that_freed_capacity_never_returns_to_bad_revision() {
    let mut env = nothing_warm();
    env.ok(back(None));
    env.ok(advance(3, RevisionStep::MakeRoom));
    stop_replicas(&mut env);
    env.ok(advance(3, RevisionStep::Serving));
    assert_eq!(states(&env), ["retired", "rolled_back", "serving"]);
    assert_eq!(env.deployment().highest_rolled_back, 2);
    let refused = env.refused(back(None));
    assert!(
        refused.contains("cannot roll back digits: every earlier revision never served"),
        "{refused}"
    );
}

#[test]
fn undone_rollback_restores_status_of_serving_version() {
    let mut env = nothing_warm();
    env.ok(back(None));
    assert_eq!((status(&env, 1), status(&env, 2)), (Served, RolledBack));
    env.ok(back(None));
    assert_eq!(states(&env), ["retired", "serving", "failed"]);
    assert_eq!((status(&env, 1), status(&env, 2)), (Served, Served), "neither was bad");
    assert_eq!((env.deployment().rolling_back_from, env.champion()), (None, Some(2)));
    serve(&mut env);
    assert_eq!(states(&env), ["retired", "warm", "failed", "serving"]);
}

#[test]
fn undone_rollback_recreates_revision_it_stopped_for_capacity() {
    let mut env = nothing_warm();
    env.ok(back(None));
    env.ok(advance(3, RevisionStep::MakeRoom));
    stop_replicas(&mut env);
    let refused = env.refused(back(Some(1)));
    assert!(refused.contains("available target: revision 2"), "{refused}");
    env.ok(back(None));
    assert_eq!(states(&env), ["retired", "retired", "failed", "serving"]);
    assert_eq!((env.deployment().rolling_back_from, env.champion()), (None, Some(2)));
    assert_eq!((status(&env, 1), status(&env, 2)), (Served, Served));
}

#[test]
fn failed_rollback_keeps_bad_version_marked_rolled_back() {
    let mut env = nothing_warm();
    env.ok(report(2, bad()));
    env.ok(failed(3));
    assert_eq!(states(&env), ["retired", "serving", "failed"], "a bad one is better than none");
    assert_eq!((env.champion(), status(&env, 2)), (Some(1), RolledBack), "it is no measure");
    serve(&mut env);
    assert_eq!(states(&env), ["retired", "rolled_back", "failed", "serving"]);
    assert_eq!(env.deployment().fallback(), Some(4), "gateways never go back to the bad one");
}

#[test]
fn failed_rollback_that_freed_capacity_recreates_bad_revision_still_marked() {
    let mut env = nothing_warm();
    env.ok(report(2, bad()));
    env.ok(advance(3, RevisionStep::MakeRoom));
    stop_replicas(&mut env);
    env.ok(failed(3));
    assert_eq!(states(&env), ["retired", "rolled_back", "failed", "serving"]);
    let now = env.deployment();
    assert_eq!(now.revisions[3].spec.model_version, 2, "there is nothing better");
    assert_eq!(
        (now.rolling_back_from, now.highest_rolled_back, env.champion()),
        (Some(4), 4, Some(1))
    );
    serve(&mut env);
    assert_eq!(states(&env)[3..], ["rolled_back", "serving"]);
}

#[test]
fn pending_rollback_starts_earlier_revision_when_awaited_rollout_fails() {
    let mut env = nothing_warm();
    rollout(&mut env);
    env.ok(report(2, bad()));
    env.ok(failed(3));
    assert_eq!(states(&env), ["retired", "serving", "failed", "starting"]);
    assert_eq!((env.champion(), status(&env, 2)), (Some(1), RolledBack));
    assert_eq!(env.deployment().revisions[3].spec.model_version, 1);
    env.ok(advance(4, RevisionStep::Serving));
    assert_eq!(states(&env), ["retired", "rolled_back", "failed", "serving"]);
}

/// Given two bad revisions, the one that at least answers requests serves.
#[test]
fn revision_that_cannot_start_never_replaces_the_one_stopped_for_it() {
    for what in ["by hand", "by a stage", "another version"] {
        let mut env = nothing_warm();
        env.ok(report(2, bad()));
        env.ok(failed(3));
        // Deploy version 1 again, or deploy another version after version 1 has failed to start.
        if what == "another version" {
            rollout(&mut env);
        } else {
            let stage = (what == "by a stage").then(|| format!("{}/serve", promoted(&mut env)));
            env.ok(deploy(1, stage.as_deref()));
        }
        env.ok(advance(4, RevisionStep::MakeRoom));
        stop_replicas(&mut env);
        env.ok(failed(4));
        let expected = ["retired", "rolled_back", "failed", "failed", "serving"];
        assert_eq!(states(&env), expected, "{what}");
        let now = env.deployment();
        assert_eq!(
            (now.revisions[4].spec.model_version, now.rolling_back_from),
            (2, Some(5)),
            "{what}"
        );
    }
}

#[test]
fn cancelled_rollout_that_stopped_bad_revision_restores_last_good_one() {
    let mut env = nothing_warm();
    rollout(&mut env);
    env.ok(report(2, bad()));
    env.ok(advance(3, RevisionStep::MakeRoom));
    stop_replicas(&mut env);
    env.cancel("digits-3");
    assert_eq!(states(&env), ["retired", "rolled_back", "failed", "serving"]);
    let now = env.deployment();
    assert_eq!((now.revisions[3].spec.model_version, now.rolling_back_from), (1, None));
    assert_eq!((env.champion(), status(&env, 1), status(&env, 2)), (Some(1), Served, RolledBack));
}

#[test]
fn bad_canary_and_bad_serving_revision_roll_back_to_earlier_one() {
    let mut env = nothing_warm();
    rollout(&mut env);
    env.ok(advance(3, RevisionStep::Canary));
    env.ok(report(2, bad()));
    env.ok(report(3, bad()));
    assert_eq!(states(&env), ["retired", "serving", "rolled_back", "starting"]);
    assert_eq!(env.champion(), Some(1));
    assert_eq!((status(&env, 2), status(&env, 3)), (RolledBack, RolledBack));
    env.ok(advance(4, RevisionStep::Serving));
    assert_eq!(states(&env), ["retired", "rolled_back", "rolled_back", "serving"]);
}

/// The canary was compared with the revision beside it and was worse.
#[test]
fn bad_canary_is_rolled_back_even_without_a_good_revision() {
    let mut env = cluster();
    serve(&mut env);
    env.ok(report(1, bad()));
    rollout(&mut env);
    env.ok(advance(2, RevisionStep::Canary));
    env.ok(report(2, bad()));
    assert_eq!((states(&env), env.champion()), (vec!["serving", "rolled_back"], Some(1)));
    assert_eq!((status(&env, 1), status(&env, 2)), (Served, RolledBack));
}

#[test]
fn alias_is_unchanged_if_all_fallback_versions_were_rolled_back() {
    let mut env = nothing_warm();
    env.ok(report(2, bad()));
    env.ok(failed(3));
    env.ok(deploy(1, None));
    env.ok(advance(4, RevisionStep::Canary));
    env.ok(report(4, bad()));
    assert_eq!((status(&env, 1), status(&env, 2)), (RolledBack, RolledBack));
    rollout(&mut env);
    env.ok(advance(5, RevisionStep::Canary));
    env.ok(report(5, bad()));
    assert_eq!(states(&env)[1..], ["serving", "failed", "rolled_back", "rolled_back"]);
    assert_eq!((env.champion(), status(&env, 3)), (Some(3), RolledBack));
}

#[test]
fn failed_rollback_falls_back_to_warm_revision() {
    let mut env = nothing_warm();
    serve(&mut env);
    assert_eq!(states(&env), ["retired", "warm", "serving"]);
    env.ok(back(Some(1)));
    env.ok(failed(4));
    assert_eq!(states(&env), ["retired", "serving", "rolled_back", "failed"]);
    assert_eq!((env.champion(), env.deployment().rolling_back_from), (Some(2), None));
}

#[test]
fn warm_revisions_of_rolled_back_model_are_retired() {
    let mut env = nothing_warm();
    serve(&mut env);
    env.ok(deploy(2, None));
    env.ok(advance(4, RevisionStep::Serving));
    assert_eq!(states(&env), ["retired", "warm", "warm", "serving"]);
    env.ok(report(4, bad()));
    assert_eq!(states(&env), ["retired", "retired", "serving", "rolled_back"]);
}

/// Version numbers of different models are unrelated.
#[test]
fn an_alias_never_moves_to_the_version_of_another_model() {
    let mut env = nothing_warm();
    let digits = env.state.models.first().expect("a model").1.clone();
    let mut letters = runyard_state::entity::Model::clone(&digits);
    letters.name = "letters".parse().expect("a name");
    letters.versions = letters.versions.iter().take(1).cloned().collect();
    letters.aliases.get_mut("champion").expect("promoted").version = 1;
    let key = (letters.project.clone(), letters.name.clone());
    env.state.models.insert_mut(key.clone(), std::sync::Arc::new(letters));
    let Command::Deploy(mut command) = deploy(1, None) else { unreachable!("it is a deploy") };
    command.spec.model = key.1.clone();
    env.ok(Command::Deploy(command));
    env.ok(failed(3));
    assert_eq!(env.state.models[&key].aliases["champion"].version, 1);
    assert_eq!((env.deployment().serving, env.champion()), (Some(2), Some(2)));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: case_count(6, 48), max_shrink_iters: 2_000, failure_persistence: None, ..ProptestConfig::default() })]

    /// Applies rollouts, rollbacks and alias moves in random order, and checks the invariants of
    /// rollback status and aliases after each.
    #[test]
    fn rollback_and_alias_invariants_hold_under_random_commands(draws in prop::collection::vec(any::<Draw>(), 40)) {
        let mut env = nothing_warm();
        for (kind, a, b) in draws {
            match kind % 8 {
                0 => drop(promoted(&mut env)),
                1 if a.is_multiple_of(4) => {
                    let runs: Vec<_> = env.state.runs.keys().map(|(_, run)| run.to_string()).collect();
                    let run = &runs[usize::from(b) % runs.len()];
                    env.apply(Command::CancelRun(cancel(run)));
                }
                2 if a.is_multiple_of(4) => {
                    let versions = model(&env).versions.len() as u64;
                    env.apply(set_alias(u64::from(b) % versions + 1));
                }
                _ => drop(deployment(&env, kind, a, b).map(|command| env.apply(command))),
            }
            stop_replicas(&mut env);
        }
    }
}
