//! Tests which uses of the registry keep a cached result from being restored.

use runyard_leader::cache_trust::RunTrust;
use runyard_stage_cache::{RegistryCheck, RegistryVerdict, StageCacheEntry};
use runyard_state::entity::{Ancestor, DraftChange, ModelNotes, TaskResult};
use runyard_state::{REGISTRY_READS_MAX, RecordRegistryUse, RegistryAction};
use runyard_test_state::task;

use super::TestClient::{Admin, Stage};
use super::*;

/// Returns the cache entry that the task of `worker` would leave now.
fn entry(world: &MlflowFixture, worker: &str) -> StageCacheEntry {
    let (name, _) = worker.split_once('.').expect("a worker");
    let state = &world.server.ctx.replicated.local_view().state;
    StageCacheEntry {
        version: 2,
        attempt: format!("{name}.1"),
        at_ms: 0,
        result: TaskResult::clone(&state.tasks.get(&task(name)).expect("a task").result),
        used_ms: None,
        trust: RunTrust::Unreviewed,
        code: None,
        had_private_caches: true,
    }
}

/// Returns why `run` would not restore `entry`, or an empty text.
fn miss_reason(world: &MlflowFixture, run: &str, entry: &StageCacheEntry) -> String {
    miss_reason_of_stage(world, run, entry, false)
}

fn miss_reason_of_stage(
    world: &MlflowFixture,
    run: &str,
    entry: &StageCacheEntry,
    mentions_registry: bool,
) -> String {
    let ctx = &world.server.ctx;
    let state = &ctx.replicated.local_view().state;
    let run = state.runs.values().find(|it| it.name.to_string() == run).expect("a run");
    let check =
        RegistryCheck { tracking: &ctx.tracking, soft_state: &ctx.soft_state, is_plan: false };
    let sibling_seed = None;
    match check.verdict(state, run, sibling_seed, entry, &|| mentions_registry) {
        RegistryVerdict::Restore => String::new(),
        RegistryVerdict::Run(reason) => reason,
        RegistryVerdict::Later => panic!("the tracking data is loaded"),
    }
}

async fn set_live(world: &MlflowFixture, client: TestClient<'_>, version: &str) {
    let alias = json!({ "name": "churn", "alias": "live", "version": version });
    world.call(client, "POST registered-models/alias", alias).await.ok();
}

#[tokio::test]
async fn alias_that_was_read_is_an_input_and_part_of_the_lineage() {
    let world = MlflowFixture::new().await;
    set_live(&world, Admin, &world.register(Admin, "churn", "old").await).await;
    for _repeated in 0..2 {
        world.get(Stage(TRAIN), "registered-models/alias?name=churn&alias=live").await.ok();
    }
    let cached = entry(&world, TRAIN);
    assert_eq!(cached.result.registry_use().expect("recorded").reads.len(), 1);

    let newer = world.register(Admin, "churn", "new").await;
    assert_eq!(miss_reason(&world, "digits-1", &cached), "");
    set_live(&world, Admin, &newer).await;
    assert_eq!(
        miss_reason(&world, "digits-1", &cached),
        "changed: churn@live in the model registry (churn@1 → churn@2)"
    );

    world.register(Stage(TRAIN), "tuned", "weights").await;
    let state = &world.server.ctx.replicated.local_view().state;
    let tuned =
        state.models.values().find(|model| model.name.as_str() == "tuned").expect("a model");
    let name = "churn".parse().expect("a name");
    assert_eq!(tuned.versions[0].made_from, [Ancestor::Model { name, version: 1 }]);
}

#[tokio::test]
async fn searches_and_lookups_that_found_nothing_are_inputs() {
    for call in [
        "registered-models/get?name=churn",
        "registered-models/get-latest-versions?name=churn",
        "registered-models/alias?name=churn&alias=latest",
        "model-versions/get-download-uri?name=churn&version=1",
        "model-versions/search?filter=name%3D'churn'",
    ] {
        let world = MlflowFixture::new().await;
        world.get(Stage(TRAIN), call).await;
        world.register(Admin, "other", "weights").await;
        assert_eq!(miss_reason(&world, "digits-1", &entry(&world, TRAIN)), "", "{call}");
        world.register(Admin, "churn", "weights").await;
        let reason = miss_reason(&world, "digits-1", &entry(&world, TRAIN));
        assert!(reason.contains("(nothing → churn@1)"), "{call}: {reason}");
    }
}

#[tokio::test]
async fn own_registration_is_no_change_but_a_release_runs_again_for_a_draft() {
    let world = MlflowFixture::with(|env| {
        env.submitter(Role::Operator, false);
        env.submit(PIPELINE);
        env.mark_as_fork("digits-3");
    })
    .await;
    set_live(&world, Admin, &world.register(Admin, "churn", "old").await).await;

    for (worker, later_run) in [(FORK, "digits-3"), (TRAIN, "digits-1")] {
        let look_around = async || {
            world.get(Stage(worker), "registered-models/get?name=churn").await.ok();
            world.get(Stage(worker), "registered-models/get-latest-versions?name=churn").await.ok();
            world.get(Stage(worker), "model-versions/search").await.ok();
        };
        look_around().await;
        let version = world.register(Stage(worker), "churn", worker).await;
        look_around().await;
        let tag = json!({ "name": "churn", "version": version, "key": "at", "value": "now" });
        world.call(Stage(worker), "POST model-versions/set-tag", tag).await.ok();
        set_live(&world, Stage(worker), &version).await;

        assert_eq!(miss_reason(&world, later_run, &entry(&world, worker)), "", "{worker}");
    }
    let reason = miss_reason(&world, "digits-1", &entry(&world, FORK));
    assert!(reason.contains("could not change the model registry"), "{reason}");
}

#[tokio::test]
async fn result_with_too_many_reads_is_not_restored() {
    let world = MlflowFixture::new().await;
    for number in 0..=REGISTRY_READS_MAX {
        world.get(Stage(TRAIN), &format!("registered-models/get?name=m{number}")).await;
    }
    assert!(miss_reason(&world, "digits-1", &entry(&world, TRAIN)).contains("read more"));
}

#[tokio::test]
async fn release_does_not_restore_what_a_pull_request_may_have_registered_under_0_2_0() {
    let world = MlflowFixture::new().await;
    world.call(Stage(TRAIN), "POST logged-models", json!({ "experiment_id": "0" })).await.ok();
    let old_entry = |worker| StageCacheEntry { version: 1, ..entry(&world, worker) };
    assert!(miss_reason(&world, "digits-1", &old_entry(TRAIN)).contains("could not register"));
    assert_eq!(miss_reason(&world, "digits-2", &old_entry(TRAIN)), "");
    assert!(miss_reason(&world, "digits-1", &old_entry(EVAL)).contains("could not register"));
}

#[tokio::test]
async fn aliases_of_a_model_that_the_task_changes_are_inputs() {
    let world = MlflowFixture::new().await;
    let other = world.register(Admin, "churn", "other").await;
    set_live(&world, Admin, &world.register(Admin, "churn", "old").await).await;
    for weights in ["first", "second"] {
        world.register(Stage(TRAIN), "churn", weights).await;
        world.get(Stage(TRAIN), "registered-models/get?name=churn").await.ok();
    }
    let cached = entry(&world, TRAIN);
    assert_eq!(cached.result.registry_use().expect("recorded").reads.len(), 1);
    assert_eq!(miss_reason(&world, "digits-1", &cached), "");

    set_live(&world, Admin, &other).await;
    assert!(miss_reason(&world, "digits-1", &cached).contains("live=1"));
    let alias = json!({ "name": "churn", "alias": "live" });
    world.call(Admin, "DELETE registered-models/alias", alias).await.ok();
    assert!(miss_reason(&world, "digits-1", &cached).contains("live=2"));
}

#[tokio::test]
async fn warm_start_from_the_latest_version_is_repeated_after_a_newer_one() {
    let world = MlflowFixture::new().await;
    world.register(Admin, "churn", "old").await;
    world.get(Stage(TRAIN), "registered-models/get?name=churn").await.ok();
    world.get(Stage(TRAIN), "model-versions/get-download-uri?name=churn&version=1").await.ok();
    world.register(Stage(TRAIN), "churn", "tuned").await;
    assert_eq!(miss_reason(&world, "digits-1", &entry(&world, TRAIN)), "");

    world.register(Admin, "churn", "new").await;
    assert!(miss_reason(&world, "digits-1", &entry(&world, TRAIN)).contains("churn@1 → churn@3"));
}

#[tokio::test]
async fn result_without_a_record_is_made_again_if_its_stage_may_have_read_a_changed_model() {
    let world = MlflowFixture::new().await;
    let old = StageCacheEntry { version: 1, trust: RunTrust::Full, ..entry(&world, TRAIN) };
    set_live(&world, Admin, &world.register(Stage(TRAIN), "churn", "own").await).await;
    assert_eq!(miss_reason_of_stage(&world, "digits-1", &old, true), "");

    world.register(Admin, "churn", "new").await;
    assert!(miss_reason_of_stage(&world, "digits-1", &old, true).contains("churn has changed"));
    assert_eq!(miss_reason_of_stage(&world, "digits-1", &old, false), "");
    let later = StageCacheEntry { attempt: "gone-1/train.1".into(), at_ms: u64::MAX, ..old };
    assert_eq!(miss_reason_of_stage(&world, "digits-1", &later, true), "");
}

#[test]
fn drafts_of_all_tasks_of_a_run_share_a_limit() {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    let stage = format!("{{ run: x, matrix: {{ axes: {{ n: {:?} }} }} }}", Vec::from_iter(0..11));
    env.submit(&format!("version: 3\nname: p\nstages:\n  a: {stage}\n"));
    env.mark_as_fork("p-1");

    for index in 0..11 {
        let name = format!("p-1/a[{index}]");
        env.queue(&name, Vec::new());
        let attempt = env.place(&name, &["n1"]);
        let notes = ModelNotes { description: Some("x".repeat(100_000)), ..Default::default() };
        let change = DraftChange::Model { name: "churn".into(), notes };
        let action = RegistryAction::Draft("churn".parse().expect("a name"), change);
        let record = RecordRegistryUse { attempt: attempt.clone(), action };

        let outcome = env.apply(Command::RecordRegistryUse(Box::new(record))).outcome;
        assert_eq!(outcome.is_ok(), index < 10, "{index}");
        env.finish(attempt, runyard_types::Outcome::Succeeded, 0, TaskResult::default());
    }
}

#[test]
fn drafts_of_a_sibling_are_seen_only_by_its_own_seed() {
    for may_promote in [true, false] {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.submit("version: 3\nname: p\nstages:\n  a: { run: x, seeds: 3 }\n");
        if !may_promote {
            env.mark_as_fork("p-1");
        }

        env.queue("p-1/a-seed2", Vec::new());
        let attempt = env.place("p-1/a-seed2", &["n1"]);
        let change = DraftChange::Model { name: "churn".into(), notes: ModelNotes::default() };
        let action = RegistryAction::Draft("churn".parse().expect("a name"), change);
        env.ok(Command::RecordRegistryUse(Box::new(RecordRegistryUse { attempt, action })));

        let run = env.state.runs.values().next().expect("a run");
        let seen = ["p-1/a", "p-1/a-seed2", "p-1/a-seed3"]
            .map(|key| env.state.registry_drafts(run, run.sibling_seed(&task(key))).len());
        assert_eq!(seen, [0, 1, 0]);
    }
}
