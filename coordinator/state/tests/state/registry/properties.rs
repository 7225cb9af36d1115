//! Applies seeded random sequences of the registry's commands. `TestEnv` checks the invariants after
//! each of them.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::strategy::ValueTree;
use proptest::test_runner::TestRunner;
use runyard_state::entity::TriggerDeclaration;
use runyard_state::{
    Command, RefuseFiring, RemoveDataTrigger, RepositoryChange, ResolveTasks, SetRepositoryTriggers,
};

use super::{
    add, add_model, alias, declaring, fire, owner, pending, remove, restored, step, submit,
};
use crate::ci::{change, connected, repository, settings};
use crate::common::{TestEnv, cancel, project, retry, task};
use crate::properties::Draw;

const DATASETS: [&str; 3] = ["red", "green", "blue"];
const PIPELINES: [&str; 3] = ["first", "second", "third"];

fn command(env: &mut TestEnv, (kind, a, b): Draw) -> Option<Command> {
    let (a, b) = (usize::from(a), usize::from(b));
    let (dataset, pipeline, text) = (DATASETS[a % 3], PIPELINES[a % 3], (b % 4).to_string());
    let version = (!b.is_multiple_of(5)).then_some(b as u64 / 5 % 6);
    let file = step(pipeline, dataset, DATASETS[b % 3]);
    let runs: Vec<String> = env.state.runs.keys().map(|(_, run)| run.to_string()).collect();
    let run = runs.get(a % runs.len().max(1));
    Some(match kind % 20 {
        0..=2 => add(dataset, &text),
        3 => alias(dataset, "train", version),
        4 | 5 => remove(dataset, version),
        6 => add_model("base", &text, a.is_multiple_of(2).then_some("stable")),
        7 | 8 => {
            let mut submission = declaring(env, &file);
            submission.policy.no_promote = b.is_multiple_of(4).then(|| "asked for".to_owned());
            submit(submission)
        }
        9..=11 => submit(fire(env, pipeline)?),
        12..=14 => {
            let (_, run, _) = env
                .state
                .resolvable_stages
                .iter()
                .nth(a % env.state.resolvable_stages.size().max(1))?;
            let items = vec![(task(&format!("{run}/work")), restored(&[("data", "")], &text))];
            Command::ResolveTasks(ResolveTasks { items })
        }
        15 => Command::CancelRun(cancel(run?)),
        16 => Command::RetryRun(retry(run?, None)),
        17 => Command::RefuseFiring(RefuseFiring {
            trigger: (project(), owner(pipeline)),
            firing: pending(env, pipeline).first()?.number,
            reason: "no room".into(),
            is_temporary: b.is_multiple_of(2),
            alert: None,
        }),
        18 => Command::RemoveDataTrigger(RemoveDataTrigger {
            project: project(),
            pipeline: pipeline.parse().ok()?,
            principal: "ops".into(),
        }),
        _ if b.is_multiple_of(4) => change(RepositoryChange::Remove),
        _ if b.is_multiple_of(2) => change(RepositoryChange::Add(settings())),
        _ => {
            let declaration = TriggerDeclaration::from_pipeline(&env.submission(&file).pipeline)?;
            let files = [("runyard.yaml".to_owned(), declaration)].into();
            Command::SetRepositoryTriggers(SetRepositoryTriggers {
                repository: repository(),
                files,
            })
        }
    })
}

#[test]
fn registry_invariants_hold_and_every_chain_of_triggers_ends() {
    let (mut runner, mut seen) = (TestRunner::deterministic(), BTreeSet::new());
    for _ in 0..12 {
        let draws = prop::collection::vec(any::<Draw>(), 150).new_tree(&mut runner).expect("draws");
        let mut env = connected();
        for draw in draws.current() {
            if let Some(command) = command(&mut env, draw) {
                env.apply(command);
            }
        }
        env.restart();
        settle(&mut env);
        env.check_replay();
        seen.extend(env.state.events.values().map(|event| event.kind.name()));
    }
    let datasets = ["dataset.version_added", "dataset.alias_moved", "dataset.removed"];
    let triggers = ["trigger.changed", "trigger.fired", "trigger.delayed", "trigger.refused"];
    for kind in
        datasets.iter().chain(&triggers).chain(&["version.added", "task.registration_skipped"])
    {
        assert!(seen.contains(kind), "no sequence has {kind}");
    }
}

/// Starts every firing and finishes every run with new content, until nothing is left to do.
fn settle(env: &mut TestEnv) {
    for round in 0..2_000 {
        if let Some((_, run, _)) = env.state.resolvable_stages.first().cloned() {
            super::restore(env, &format!("{run}/work"), &format!("round {round}"));
            continue;
        }
        let next = PIPELINES.into_iter().find_map(|name| Some((name, fire(env, name)?)));
        let Some((pipeline, submission)) = next else { return };
        let firing = pending(env, pipeline)[0].number;
        if let Err(refusal) = env.apply(submit(submission)).outcome {
            let (trigger, reason) = ((project(), owner(pipeline)), refusal.to_string());
            env.ok(Command::RefuseFiring(RefuseFiring {
                trigger,
                firing,
                reason,
                is_temporary: false,
                alert: None,
            }));
        }
    }
    panic!("the triggers keep starting runs");
}
