//! Tests which triggered runs start, and what they may do.

use runyard_pipeline_model::SecretName;
use runyard_state::entity::{Ciphertext, GateVerdict, RunPolicy, SecretReservation, TriggerEvent};
use runyard_state::{
    Command, DecideGate, RemoveSecret, RepositoryChange, SetSecret, SetVersion, SubmitRun,
};
use runyard_types::{Outcome, TimestampMs};

use super::{
    ONE, change, connected, pull, push, repository, settings, submission, submit, triggered, work,
};
use crate::common::{TestEnv, failure, project, retry};
use crate::gates::decide;
use crate::pipelines::DIGITS;

#[test]
fn a_trigger_key_starts_one_run_even_across_a_restart() {
    let schedule = |firing| {
        let event =
            TriggerEvent::Schedule { schedule: "daily".into(), firing: TimestampMs(firing) };
        triggered("refs/heads/main", "c1", event)
    };
    let policies = [
        push("main", "c1"),
        push("main", "c2"),
        push("other", "c1"),
        pull("c1", |_| {}),
        pull("c1", |origin| origin.base = "other".into()),
        schedule(1),
        schedule(2),
    ];
    let mut env = connected();
    for existed in [false, true] {
        for (number, policy) in (1..).zip(policies.clone()) {
            assert_eq!(submit(&mut env, ONE, policy), (format!("one-{number}"), existed));
        }
        env.restart();
    }
    env.check_replay();
}

#[test]
fn restore_without_pins_pauses_and_names_the_polled_repositories() {
    let mut env = connected();
    assert_eq!(env.state.pause_repositories(), [repository()]);
    assert!(env.state.pause_repositories().is_empty());

    let command = submission(&mut env, ONE, push("main", "c1"));
    assert!(env.refused(command).contains("paused"));
}

#[test]
fn paused_or_removed_repository_starts_no_run() {
    let mut env = connected();
    for (step, words) in [(RepositoryChange::Pause, "paused"), (RepositoryChange::Remove, "ml")] {
        env.ok(change(step));
        let command = submission(&mut env, ONE, push("main", "c1"));
        let refused = env.refused(command);
        assert!(refused.contains(words), "{refused}");
    }
}

#[test]
fn repositories_policies_and_webhooks_are_refused_below_version_4() {
    let mut env = TestEnv::new();
    env.ok(Command::SetVersion(SetVersion { version: 3, principal: "ops".into() }));
    let no_promote = RunPolicy { no_promote: Some("asked for".into()), ..RunPolicy::default() };
    let commands = [
        change(RepositoryChange::Add(settings())),
        submission(&mut env, ONE, no_promote),
        submission(&mut env, &format!("{ONE}notify: {{ url: HOOK }}\n"), RunPolicy::default()),
    ];
    for command in commands.clone() {
        let refused = env.refused(command);
        assert!(refused.contains("finalize"), "{refused}");
    }
    env.finalize();
    for command in commands {
        env.ok(command);
    }
}

#[test]
fn superseded_release_cannot_be_retried() {
    let mut env = connected();
    for (run, commit) in [("one-1", "c1"), ("one-2", "c2")] {
        submit(&mut env, ONE, push("main", commit));
        work(&mut env, &format!("{run}/a"), failure());
    }
    let in_place = retry("one-1", None);
    let again = Some(in_place.run.clone());
    let archived =
        SubmitRun { resubmits: again, policy: push("main", "c1"), ..env.submission(ONE) };
    for command in [Command::RetryRun(in_place), Command::SubmitRun(Box::new(archived))] {
        let refused = env.refused(command);
        assert!(refused.contains("one-2 has started for a newer commit"), "{refused}");
    }
    env.retry("one-2", None);
}

#[test]
fn gate_of_a_no_promote_run_passes_but_cannot_promote() {
    let mut env = connected();
    submit(&mut env, DIGITS, pull("c1", |_| {}));
    work(&mut env, "digits-1/train", Outcome::Succeeded);
    work(&mut env, "digits-1/eval", Outcome::Succeeded);
    env.resolve();
    let decision = decide(&env, "digits-1", GateVerdict::Pass);
    let refused = env.refused(Command::DecideGate(Box::new(decision.clone())));
    assert!(refused.contains("may not promote: not a release ref"), "{refused}");
    env.ok(Command::DecideGate(Box::new(DecideGate { promote: None, ..decision })));
    assert_eq!((env.state_of("digits-1/gate"), env.champion()), ("succeeded", None));
    assert!(env.task("digits-1/gate").reason.contains("promotion to digits@champion skipped"));
}

#[test]
fn credentials_and_webhook_secrets_are_reserved() {
    let mut env = connected();
    let secret = |name: &str| SecretName::new(name).expect("a name");
    let is_reserved =
        |env: &TestEnv, name| env.state.secret_reservation(&project(), &secret(name)).is_some();
    assert_eq!(
        env.state.secret_reservation(&project(), &secret("FORGE_TOKEN")),
        Some(SecretReservation::Repository(&repository().1))
    );
    let text = format!("{ONE}notify: {{ url: HOOK, format: json, signing-key: KEY }}\n");
    env.submit(&text);
    assert!(!is_reserved(&env, "HOOK"), "a submitter's own run reserves nothing");
    submit(&mut env, &text, push("main", "c1"));
    assert!(is_reserved(&env, "HOOK") && is_reserved(&env, "KEY"));

    let (name, principal) = (secret("HOOK"), "ops".to_owned());
    env.ok(Command::SetSecret(SetSecret {
        project: project(),
        name: name.clone(),
        ciphertext: Ciphertext(vec![1]),
        key_number: 0,
        principal: principal.clone(),
    }));
    env.ok(Command::RemoveSecret(RemoveSecret { project: project(), name, principal }));
    env.ok(change(RepositoryChange::Remove));
    assert!(!is_reserved(&env, "HOOK") && !is_reserved(&env, "FORGE_TOKEN"));
}
