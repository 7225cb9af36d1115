//! Tests that new data starts a pipeline once, and never in a loop.

use runyard_state::entity::TriggerDeclaration;
use runyard_state::{
    Command, DataTriggerChange, RefuseFiring, RepositoryChange, SetRepositoryTriggers, SubmitRun,
};

use super::{
    add, add_model, declaring, events, finalized, fire, owner, pending, restore, step, submit,
};
use crate::ci::{change, connected, repository};
use crate::common::{TestEnv, project};
use crate::deployments::{back, cluster, serve};
use crate::pipelines::DIGITS;

fn declare(env: &mut TestEnv, text: &str) {
    let submission = declaring(env, text);
    env.ok(submit(submission));
}

fn start(env: &mut TestEnv, pipeline: &str) {
    let submission = fire(env, pipeline).expect("a pending firing");
    env.ok(submit(submission));
}

#[test]
fn each_version_starts_one_run_that_is_pinned_to_it() {
    let mut env = finalized();
    env.ok(add("raw", "a"));
    declare(&mut env, &step("clean", "raw", "tidy"));
    for text in ["b", "b", "c"] {
        env.ok(add("raw", text));
    }
    env.restart();
    // An old and a new leader both see the firing.
    let (old, new) = (fire(&mut env, "clean"), fire(&mut env, "clean"));
    env.ok(submit(old.expect("a firing")));
    assert!(env.refused(submit(new.expect("a firing"))).contains("already handled"));
    start(&mut env, "clean");
    assert_eq!(pending(&env, "clean"), []);
    let pins = ["clean-2", "clean-3"].map(|run| env.run(run).pinned["dataset://raw@latest"].number);
    assert_eq!(pins, [2, 3]);
}

#[test]
fn chain_of_triggers_stops_before_it_returns_to_a_pipeline() {
    let mut env = finalized();
    env.ok(add("left", "a"));
    env.ok(add("right", "a"));
    declare(&mut env, &step("there", "left", "right"));
    declare(&mut env, &step("back", "right", "left"));
    restore(&mut env, "there-1/work", "b");
    start(&mut env, "back");
    restore(&mut env, "back-2/work", "c");
    assert_eq!(pending(&env, "there"), []);
    assert_eq!(
        events(&env, "trigger.refused"),
        [
            "not started for dataset://left@2: a pipeline does not trigger itself (there → back → there)"
        ]
    );
}

#[test]
fn neither_its_promotion_nor_the_rollback_of_it_restarts_a_pipeline() {
    let watching = "triggers: { model: [digits@champion] }\nstages:";
    let mut env = cluster();
    env.finalize();
    serve(&mut env);
    // The trigger is that of `digits`. Its run has another name, because `serve` needs digits-2.
    let mut own = declaring(&mut env, &DIGITS.replace("stages:", watching));
    own.pipeline.stages.truncate(1);
    own.pipeline.name = "watcher".parse().expect("a name");
    env.ok(submit(own));
    env.cancel("watcher-1");
    declare(
        &mut env,
        &format!("version: 1\nname: report\n{watching} {{ a: {{ run: 'true' }} }}\n"),
    );
    env.cancel("report-1");
    serve(&mut env);
    env.ok(back(None));
    let versions: Vec<u64> = pending(&env, "report").iter().map(|firing| firing.version).collect();
    assert_eq!(versions, [2, 1]);
    assert_eq!((pending(&env, "watcher"), events(&env, "trigger.refused").len()), (Vec::new(), 2));
}

#[test]
fn alias_fires_only_when_it_points_to_another_version() {
    let mut env = finalized();
    declare(
        &mut env,
        "version: 1\nname: p\ntriggers: { model: [base@stable] }\nstages: { a: { run: 'true' } }\n",
    );
    for (text, alias) in
        [("a", None), ("a", Some("stable")), ("a", Some("stable")), ("b", Some("next"))]
    {
        env.ok(add_model("base", text, alias));
    }
    assert_eq!(pending(&env, "p").len(), 1);
}

#[test]
fn run_that_may_not_promote_neither_declares_nor_withdraws() {
    let (mut env, text) = (finalized(), step("clean", "raw", "tidy"));
    env.ok(add("raw", "a"));
    let mut untrusted = declaring(&mut env, &text);
    untrusted.policy.no_promote = Some("asked for".into());
    env.ok(submit(untrusted.clone()));
    assert!(env.state.data_triggers.triggers.is_empty());
    declare(&mut env, &text);
    env.ok(add("raw", "b"));
    let data_trigger = Some(DataTriggerChange::Withdraw);
    let mut withdrawal = SubmitRun { data_trigger, idempotency: env.key(), ..untrusted };
    env.ok(submit(withdrawal.clone()));
    assert_eq!(pending(&env, "clean").len(), 1);
    (withdrawal.policy.no_promote, withdrawal.idempotency) = (None, env.key());
    env.ok(submit(withdrawal));
    assert_eq!(
        events(&env, "trigger.refused"),
        ["not started for dataset://raw@2: the trigger was removed"]
    );
}

#[test]
fn repository_takes_over_the_trigger_of_its_pipeline() {
    let (mut env, text) = (connected(), step("clean", "raw", "tidy"));
    env.ok(add("raw", "a"));
    declare(&mut env, &text);
    let declaration =
        TriggerDeclaration::from_pipeline(&env.submission(&text).pipeline).expect("a trigger");
    let files = [("runyard.yaml".to_owned(), declaration)].into();
    env.ok(Command::SetRepositoryTriggers(SetRepositoryTriggers {
        repository: repository(),
        files,
    }));
    declare(&mut env, &text);
    env.ok(add("raw", "b"));
    let triggers = env.state.data_triggers.triggers.values();
    let found: Vec<_> = triggers.map(|it| (it.template.is_some(), it.pending.len())).collect();
    assert_eq!(found, [(false, 1)]);
    env.ok(change(RepositoryChange::Remove));
    assert!(env.state.data_triggers.triggers.is_empty());
}

#[test]
fn renamed_pipeline_is_not_started_by_what_its_new_name_has_made() {
    let mut env = connected();
    let set = |env: &mut TestEnv, name| {
        let pipeline = env.submission(&step(name, "tidy", "other")).pipeline;
        let declaration = TriggerDeclaration::from_pipeline(&pipeline).expect("a trigger");
        let files = [("runyard.yaml".to_owned(), declaration)].into();
        env.ok(Command::SetRepositoryTriggers(SetRepositoryTriggers {
            repository: repository(),
            files,
        }));
        env.state.data_triggers.triggers.values().map(|it| it.pending.len()).sum::<usize>()
    };
    env.ok(add("raw", "a"));
    env.submit(&step("clean", "raw", "tidy"));
    set(&mut env, "train");
    restore(&mut env, "clean-1/work", "b");
    assert_eq!((set(&mut env, "train"), set(&mut env, "clean")), (1, 0));
}

#[test]
fn submitted_trigger_that_cannot_start_notifies_once_until_it_has_run_again() {
    let text = format!("{}notify: {{ url: HOOK }}\n", step("clean", "raw", "tidy"));
    let mut env = finalized();
    env.ok(add("raw", "a"));
    declare(&mut env, &text);
    let refuse = |env: &mut TestEnv, content: &str| {
        env.ok(add("raw", content));
        env.ok(Command::RefuseFiring(RefuseFiring {
            trigger: (project(), owner("clean")),
            firing: pending(env, "clean")[0].number,
            reason: "no secret".into(),
            is_temporary: false,
            alert: Some(env.run("clean-1").pipeline.notify.clone()),
        }));
        env.state.ci.outbox.size()
    };

    assert_eq!([refuse(&mut env, "b"), refuse(&mut env, "c")], [1, 1]);
    env.ok(add("raw", "d"));
    start(&mut env, "clean");
    assert_eq!(refuse(&mut env, "e"), 2);
}
