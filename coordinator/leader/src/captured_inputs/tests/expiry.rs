//! Tests the expiry of captured versions and selections, with the runs that read them.

use runyard_pipeline::{DatasetAt, DatasetRef};
use runyard_state::entity::{Fingerprint, PendingSegment, SubmittedFile, TriggerDeclaration};
use runyard_state::{
    AddPredictions, CancelRun, DataTriggerChange, EntryTimestamp, ExpireData, RemoveDataset,
    RemoveModelVersion, RetryRun, SetDatasetAlias, check_invariants,
};

use super::*;
use crate::reproduction::reproducing_run;

const MODEL: &str = "type: model, register: churn";

/// Expires on day `number` of the leader's clock, after `elapsed_ms` of operation.
fn expire_after(env: &mut StateFixture, number: u64, elapsed_ms: u64) {
    let at = EntryTimestamp { wall: day(number), delta: DurationMs(elapsed_ms) };
    let command = Command::ExpireCaptures(ExpireData { project: project() });
    env.state.apply(1_000, at, command).outcome.expect("it is applied");

    assert_eq!(check_invariants(&env.state), Vec::new());
}

fn expire_on(env: &mut StateFixture, number: u64) {
    expire_after(env, number, number * DAY_MS);
}

fn is_kept(env: &StateFixture, root: Digest) -> bool {
    let mut is_kept = false;
    env.state.for_each_blob_ref(|blob| is_kept |= blob.digest == root);
    is_kept
}

fn first_root(env: &StateFixture) -> Digest {
    dataset(env).version(1).expect("it is on record").root
}

fn numbers(env: &StateFixture) -> Vec<u64> {
    dataset(env).versions.iter().map(|version| version.number).collect()
}

fn holders(env: &StateFixture) -> Vec<String> {
    env.state.postponed_expiries(dataset(env)).into_values().collect()
}

fn cancel(env: &mut StateFixture) {
    let (run, principal) = ("t-1".parse().expect("a name"), "ann".into());
    env.ok(Command::CancelRun(CancelRun {
        project: project(),
        run,
        reason: String::new(),
        principal,
    }));
}

fn retry() -> Command {
    let (run, principal) = ("t-1".parse().expect("a name"), "ann".into());
    Command::RetryRun(RetryRun { project: project(), run, stage: None, principal })
}

fn removal(version: Option<u64>) -> RemoveDataset {
    RemoveDataset { project: project(), dataset: traffic(), version, principal: "ann".into() }
}

fn refusal(env: &mut StateFixture, command: Command) -> String {
    env.apply(command).outcome.expect_err("it is refused").to_string()
}

/// Returns a cluster in which the finished run `t-1` has made a model from `input` of the superseded
/// version 1.
fn trained(input: &str, keep_for_models: bool) -> StateFixture {
    let mut env = cluster(keep_for_models);
    submit(&mut env, input, MODEL);
    train(&mut env, "t-1");
    cancel(&mut env);
    append(&mut env, 1);
    env
}

/// Returns whether the state would accept the run that reproduces the model.
fn can_reproduce(env: &StateFixture) -> bool {
    let model = Ancestor::Model { name: "churn".parse().expect("a name"), version: 1 };
    let producer = &env.state.tasks[&task("t-1/train")];
    let rerun = reproducing_run(&env.state, run(env, "t-1"), producer, model).expect("a run");
    env.state.resolve_pins(&project(), &rerun.pipeline, &rerun.pinned).is_ok()
}

#[test]
fn version_expires_with_its_oldest_row_and_no_run_keeps_it() {
    let mut env = trained(WHOLE, false);
    expire_on(&mut env, 90);
    assert!(is_kept(&env, first_root(&env)) && can_reproduce(&env));
    let due = env.state.projects_with_rows_to_expire(day(91), DurationMs(200 * DAY_MS));
    assert_eq!(due.len(), 1);

    expire_on(&mut env, 91);
    assert!(env.state.projects_with_rows_to_expire(day(91), env.state.clock.elapsed).is_empty());
    assert!(!is_kept(&env, first_root(&env)) && !can_reproduce(&env));
    assert!(refusal(&mut env, retry()).contains("expired"));
    let first = DatasetRef { name: traffic(), at: DatasetAt::Version(1) };
    let error = env.state.dataset_version(&project(), &first).expect_err("it has expired");
    assert!(error.to_string().contains("expired"), "{error}");

    expire_on(&mut env, 500);
    assert_eq!(dataset(&env).latest().map(|latest| latest.number), Some(2));
}

#[test]
fn selection_outlives_its_version_until_its_own_oldest_row_expires() {
    let mut env = trained(SELECTED, false);
    expire_on(&mut env, OLDEST_SELECTED_DAY + 90);
    assert!(!is_kept(&env, first_root(&env)));
    assert!(is_kept(&env, selection_root()) && can_reproduce(&env));

    env.ok(retry());
    expire_on(&mut env, OLDEST_SELECTED_DAY + 91);
    assert!(is_kept(&env, selection_root()), "the run is unfinished");
    assert!(!is_kept(&env, first_root(&env)), "it may have been collected");

    cancel(&mut env);
    assert!(!is_kept(&env, selection_root()) && !can_reproduce(&env));
    assert!(refusal(&mut env, retry()).contains("expired"));
    let reason = env.state.describe_erased_output(run(&env, "t-1"), selection_root());
    assert!(reason.is_some_and(|reason| reason.starts_with("expired")));
}

#[test]
fn empty_selection_is_reproduced_after_its_version_was_dropped() {
    let mut env = cluster(false);
    submit(&mut env, OPTIONAL, MODEL);
    train_on_selections(&mut env, "t-1", false);
    cancel(&mut env);
    append(&mut env, 1);
    let model = Ancestor::Model { name: "churn".parse().expect("a name"), version: 1 };
    let producer = &env.state.tasks[&task("t-1/train")];
    let rerun = reproducing_run(&env.state, run(&env, "t-1"), producer, model).expect("a run");

    // An archived run does not keep the version's record.
    let mut later = env.state.clone();
    later.runs = Default::default();
    let at = EntryTimestamp { wall: day(1), delta: DurationMs(DAY_MS) };
    let command = Command::ExpireCaptures(ExpireData { project: project() });
    later.apply(1_000, at, command).outcome.expect("it is applied");
    assert!(later.dataset(&project(), &traffic()).is_some_and(|it| it.version(1).is_none()));

    let pins = later.resolve_pins(&project(), &rerun.pipeline, &rerun.pinned);
    assert!(pins.expect("it needs no version").is_empty());
}

#[test]
fn erasing_an_expired_version_releases_its_selections() {
    let mut env = trained(SELECTED, false);
    expire_on(&mut env, 91);
    env.ok(Command::EraseDataset(removal(Some(1))));
    assert!(!is_kept(&env, selection_root()) && !can_reproduce(&env));
}

#[test]
fn keep_for_models_keeps_version_and_selection_until_the_model_is_removed() {
    let mut env = trained(SELECTED, true);
    expire_on(&mut env, 500);
    assert!(is_kept(&env, first_root(&env)) && is_kept(&env, selection_root()));
    assert_eq!(holders(&env), ["model churn@1"]);

    let (model, principal) = ("churn".parse().expect("a name"), "ann".into());
    let command = RemoveModelVersion { project: project(), model, version: 1, principal };
    env.ok(Command::RemoveModelVersion(command));
    expire_on(&mut env, 500);
    assert!(!is_kept(&env, first_root(&env)) && !is_kept(&env, selection_root()));
}

#[test]
fn unfinished_run_and_alias_postpone_expiry() {
    let alias = |version| {
        let (alias, principal) = ("audit".parse().expect("a name"), "ann".into());
        let dataset = traffic();
        Command::SetDatasetAlias(SetDatasetAlias {
            project: project(),
            dataset,
            alias,
            version,
            principal,
        })
    };
    let mut env = cluster(false);
    submit(&mut env, WHOLE, "");
    append(&mut env, 1);
    expire_on(&mut env, 91);
    assert_eq!(holders(&env), ["run t-1"]);

    env.ok(alias(Some(1)));
    cancel(&mut env);
    expire_on(&mut env, 91);
    assert_eq!(holders(&env), ["the alias `audit`"]);

    env.ok(alias(None));
    expire_on(&mut env, 91);
    assert!(!is_kept(&env, first_root(&env)));
}

#[test]
fn clock_that_jumps_ahead_expires_at_most_a_day_per_hour() {
    let mut env = trained(WHOLE, false);
    expire_on(&mut env, 1);
    expire_after(&mut env, 5_000, 3_600_000);
    assert!(is_kept(&env, first_root(&env)));
    assert!(env.state.requests_gone_before(&project(), &traffic()) < day(0));
}

#[test]
fn superseded_versions_are_dropped_unless_something_refers_to_them() {
    let mut env = trained(WHOLE, false);
    let third_root = append(&mut env, 1);
    append(&mut env, 1);
    expire_on(&mut env, 0);
    assert_eq!(numbers(&env), [1, 2, 3, 4]);

    expire_on(&mut env, 1);
    assert!(!is_kept(&env, third_root));
    append(&mut env, 1);
    assert_eq!(numbers(&env), [1, 4, 5]);
}

#[test]
fn pending_firing_moves_from_an_expired_version_to_the_latest() {
    let text = "version: 3\nname: w\ntriggers: { dataset: [traffic] }\nstages: { a: { run: x } }\n";
    let mut env = cluster(false);
    env.submit_with(text, |run| {
        let declaration = TriggerDeclaration::from_pipeline(&run.pipeline).expect("a trigger");
        let file = SubmittedFile { name: "w.yaml".into(), text: text.into(), params: [].into() };
        run.data_trigger = Some(DataTriggerChange::Declare(declaration, file));
    });
    append(&mut env, 0);
    append(&mut env, 5);
    expire_on(&mut env, 91);

    let firings = env.state.data_triggers.triggers.values().flat_map(|trigger| &trigger.pending);
    assert_eq!(BTreeSet::from_iter(firings.map(|firing| firing.version)), [3].into());
}

#[test]
fn latest_version_is_removed_only_with_all_others_and_appends_go_on() {
    let mut env = trained(SELECTED, false);
    for command in [Command::RemoveDataset, Command::EraseDataset] {
        assert!(refusal(&mut env, command(removal(Some(2)))).contains("--all"));
    }

    env.ok(Command::EraseDataset(removal(None)));
    assert!(dataset(&env).latest().is_none() && !is_kept(&env, selection_root()));
    append(&mut env, 89);
    assert_eq!(Vec::from_iter(dataset(&env).live_versions().map(|it| it.number)), [3]);
}

#[test]
fn removing_all_discards_what_was_recorded_before_the_first_version() {
    for command in [Command::RemoveDataset, Command::EraseDataset] {
        let mut env = cluster(false);
        env.state.datasets = Default::default();
        let capture = env.state.captures.get_mut(&(project(), traffic())).expect("it is captured");
        let (blob, received_at) = (Digest::of(b"segment"), DurationMs::ZERO);
        Arc::make_mut(capture).pending.push(PendingSegment {
            blob,
            bytes: 1,
            records: 1,
            newest: day(0),
            received_at,
            replaces: false,
            prunes: false,
        });
        assert!(is_kept(&env, blob));

        env.ok(command(removal(None)));
        assert!(!is_kept(&env, blob));
        assert_eq!(env.state.requests_gone_before(&project(), &traffic()), day(0));
    }
}

#[test]
fn pending_segment_makes_its_own_expiry_due() {
    let mut env = cluster(false);
    env.state.datasets = Default::default();
    let capture = env.state.captures.get_mut(&(project(), traffic())).expect("it is captured");
    let (blob, received_at) = (Digest::of(b"segment"), DurationMs::ZERO);
    let segment = PendingSegment {
        blob,
        bytes: 1,
        records: 1,
        newest: day(0),
        received_at,
        replaces: false,
        prunes: false,
    };
    Arc::make_mut(capture).pending.push(segment);

    let due =
        |number| env.state.projects_with_rows_to_expire(day(number), DurationMs(200 * DAY_MS));
    assert_eq!((due(90).len(), due(91).len()), (0, 1));
    expire_on(&mut env, 91);
    assert!(!is_kept(&env, blob));
}

/// Sends a table of old rows, and returns the number of pending segments.
fn send_table(env: &mut StateFixture, number: u8, replaces: bool) -> usize {
    let capture = env.state.captures.get_mut(&(project(), traffic())).expect("it is captured");
    Arc::make_mut(capture).is_recording = true;

    let (blob, newest) = (Digest::of(&[number]), TimestampMs(day(0).0 - 1));
    let received_at = DurationMs::ZERO;
    let command = AddPredictions {
        project: project(),
        deployment: capture.deployment.clone(),
        dataset: traffic(),
        table: Fingerprint::of(&number),
        segments: vec![PendingSegment {
            blob,
            bytes: 1,
            records: 1,
            newest,
            received_at,
            replaces,
            prunes: false,
        }],
        expired_rows: 0,
        matched_drop: Vec::new(),
    };
    env.ok(Command::AddPredictions(Box::new(command)));
    env.state.capture(&project(), &traffic()).expect("it is captured").pending.len()
}

#[test]
fn history_can_be_sent_again_after_a_removal() {
    for (version, pending) in [(6, 0), (7, 1)] {
        let mut env = cluster(false);
        env.state.version = version;
        send_table(&mut env, 1, false);
        env.ok(Command::EraseDataset(removal(None)));
        assert_eq!(send_table(&mut env, 1, false), pending);
    }
}

#[test]
fn replacing_table_is_skipped_only_if_it_was_the_last() {
    let mut env = cluster(false);
    assert_eq!([1, 1, 2, 1].map(|number| send_table(&mut env, number, true)), [1, 1, 2, 3]);
}
