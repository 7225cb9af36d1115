use std::sync::Arc;

use runyard_pipeline::add_preparation_stages;
use runyard_state::entity::{Alias, ConcurrencyGroup, GroupName, Model, ModelVersion};
use runyard_state::{
    AddDatasetVersion, Command, RemoveDataset, Resolution, ResolveTasks, VersionContent,
};
use runyard_test_state::{StateFixture, task};
use runyard_types::{Outcome, ProjectName, TimestampMs};

use super::*;
use crate::preparation::{PreparationReadiness, StageOutlooks, preparation_readiness};

const CHAMPION: &str = "model://m@champion";

fn project() -> ProjectName {
    ProjectName::default_project()
}

fn version(name: &str, version: u64) -> Ancestor {
    Ancestor::Dataset { name: name.parse().expect("a name"), version }
}

fn add_version(env: &mut StateFixture, dataset: &str, text: &str, in_place: Option<&str>) {
    env.ok(Command::AddDatasetVersion(Box::new(AddDatasetVersion {
        project: project(),
        dataset: dataset.parse().expect("a name"),
        content: VersionContent { root: Digest::of(text.as_bytes()), bytes: 1, files: 1 },
        in_place: in_place.map(str::to_owned),
        base: None,
        message: String::new(),
        principal: "ann".into(),
    })));
}

/// Returns a cluster with the versions 1 to 3 of the dataset `d`.
fn cluster() -> StateFixture {
    let mut env = StateFixture::new();
    env.node("n1", &[]);
    for text in ["one", "two", "three"] {
        add_version(&mut env, "d", text, None);
    }
    env
}

/// Adds a version of the model `m`, and makes it the champion.
fn promote(env: &mut StateFixture, made_from: &[Ancestor]) {
    let key = (project(), "m".parse().expect("a name"));
    let existing = env.state.models.get(&key).map(|model| Model::clone(model));
    let mut model = existing.unwrap_or_else(|| Model::new(project(), "m".parse().expect("a name")));

    let number = model.next_version_number();
    let new_version = ModelVersion::new(number, Digest::of(b"model"), TimestampMs(0));
    model.versions.push_back_mut(ModelVersion { made_from: made_from.to_vec(), ..new_version });
    let alias = Alias { version: number, revision: number, ..Alias::default() };
    model.aliases.insert("champion".parse().expect("a name"), alias);
    env.state.models.insert_mut(key, Arc::new(model));
}

fn pipeline(against: &str) -> String {
    format!(
        "version: 3\nname: t\nstages:\n  a: {{ run: x, inputs: {{ i: {{ from: 'dataset://d', include: \
         '*.csv', checks: {{ drift: '{against}' }} }} }} }}\n"
    )
}

fn submit(env: &mut StateFixture, against: &str) {
    env.submit_with(&pipeline(against), |run| add_preparation_stages(&mut run.pipeline, |_| None));
}

fn resolve(
    env: &StateFixture,
    run: &str,
    has_files: bool,
) -> Result<PreparationWork, (Cause, String)> {
    let run = env.state.run(&project(), &run.parse().expect("a name")).expect("it was submitted");
    let stage = run.pipeline.stage("i.check").expect("it exists");
    let preparation = stage.preparation.as_deref().expect("it is built in");
    let outlooks = StageOutlooks::for_run(&env.state, run);
    let readiness = preparation_readiness(&env.state, run, (stage, preparation), &outlooks)?;
    let PreparationReadiness::Runs(mut work) = readiness else { panic!("it does not run") };

    add_drift_references((&env.state, run), &preparation.input, &mut work, |_| has_files)?;
    Ok(work)
}

/// Returns the label and the warning that the check of `run` gets, in one text.
fn variables(env: &StateFixture, run: &str) -> String {
    let work = resolve(env, run, true).expect("it runs");
    work.env.into_values().collect::<Vec<_>>().join(" | ")
}

fn removal(number: u64) -> RemoveDataset {
    let (dataset, principal) = ("d".parse().expect("a name"), "ann".into());
    RemoveDataset { project: project(), dataset, version: Some(number), principal }
}

#[test]
fn each_run_keeps_the_champion_of_its_start_and_has_its_own_cache_key() {
    let mut env = cluster();
    submit(&mut env, CHAMPION);
    promote(&mut env, &[version("d", 1)]);
    submit(&mut env, CHAMPION);
    promote(&mut env, &[version("d", 2)]);
    submit(&mut env, CHAMPION);
    submit(&mut env, CHAMPION);

    assert_eq!(variables(&env, "t-1"), "drift was not checked: there is no model m@champion yet");
    assert_eq!(variables(&env, "t-2"), "d@1 (training data of model m@1)");
    assert_eq!(variables(&env, "t-3"), "d@2 (training data of model m@2)");
    let [first, second, third, fourth] =
        ["t-1", "t-2", "t-3", "t-4"].map(|run| resolve(&env, run, true).expect("it runs"));
    assert!(first.key != second.key && second.key != third.key && third.key == fourth.key);
    assert_eq!(second.inputs[1].source, ResolvedSource::Tree(Digest::of(b"one")));

    let run = env.state.run(&project(), &"t-2".parse().expect("a name")).expect("it exists");
    let stage = run.pipeline.stage("i.check").expect("it exists");
    assert_eq!(crate::stage_spec::include_patterns(stage, &second.inputs[1].name), ["*.csv"]);
}

#[test]
fn run_that_waits_for_its_turn_compares_with_the_champion_of_that_time() {
    let mut env = cluster();
    for _ in 0..2 {
        env.submit_with(&pipeline(CHAMPION), |run| {
            add_preparation_stages(&mut run.pipeline, |_| None);
            let name = GroupName::Custom("g".into());
            run.policy.groups = vec![ConcurrencyGroup { name, if_running: Default::default() }];
        });
    }

    promote(&mut env, &[version("d", 2)]);
    let skip = |stage| (task(stage), Resolution::Skip { reason: String::new() });
    env.ok(Command::ResolveTasks(ResolveTasks { items: vec![skip("t-1/i.check"), skip("t-1/a")] }));
    assert_eq!(variables(&env, "t-2"), "d@2 (training data of model m@1)");
}

#[test]
fn training_data_is_found_through_what_was_derived_from_it() {
    let mut env = cluster();
    promote(&mut env, &[version("d", 1)]);
    let base = Ancestor::Model { name: "m".parse().expect("a name"), version: 1 };
    let lineages = [
        (vec![base.clone()], "d@1 (training data of model m@2)"),
        (vec![version("d", 2), base], "d@2 (training data of model m@3)"),
        (vec![version("d", 1), version("d", 2)], "several versions of the input"),
        (
            vec![version("other", 1)],
            "the lineage of model m@5 has no version of dataset://d@latest",
        ),
    ];

    for (index, (made_from, expected)) in lineages.into_iter().enumerate() {
        promote(&mut env, &made_from);
        submit(&mut env, CHAMPION);
        let found = variables(&env, &format!("t-{}", index + 1));
        assert!(found.contains(expected), "{found}");
    }
}

#[test]
fn unavailable_reference_is_a_warning_for_a_model_and_a_failure_if_named() {
    let mut env = cluster();
    promote(&mut env, &[version("d", 1)]);
    env.ok(Command::EraseDataset(removal(1)));
    submit(&mut env, CHAMPION);
    let erased = "drift was not checked: d@1 (training data of model m@1) was erased by ann";
    assert_eq!(variables(&env, "t-1"), erased);

    submit(&mut env, "dataset://d@2");
    assert_eq!(variables(&env, "t-2"), "d@2");
    let (_, reason) = resolve(&env, "t-2", false).expect_err("no file is included");
    assert!(reason.contains("no file of d@2 that the input includes"), "{reason}");

    let parsed = runyard_pipeline::parse("runyard.yaml", &pipeline("dataset://d@1"));
    let pipeline = parsed.expect("it is valid").pipeline;
    let refusal = env.state.resolve_pins(&project(), &pipeline, &BTreeMap::new());
    assert!(refusal.is_err_and(|error| error.to_string().contains("`drift` cannot compare")));
}

#[test]
fn version_on_a_mount_needs_a_node_that_allows_it_and_is_not_given_to_a_fork() {
    let mut env = cluster();
    add_version(&mut env, "d", "manifest", Some("mount:/data"));
    add_version(&mut env, "d", "five", None);
    promote(&mut env, &[version("d", 4)]);
    submit(&mut env, CHAMPION);

    assert!(variables(&env, "t-1").contains("not checked: no node allows the mounts of both d@4"));

    env.node("n2", &["/data"]);
    let inputs = resolve(&env, "t-1", true).expect("it runs").inputs;
    let names: Vec<_> = inputs.iter().map(|input| input.name.as_str()).collect();
    assert_eq!(names, ["files", "reference_manifest_0", "reference_files_0"]);

    env.mark_as_fork("t-1");
    assert_eq!(resolve(&env, "t-1", true).expect("it runs").inputs.len(), 1);
    assert!(variables(&env, "t-1").contains("a fork's run may not read it"));
}

#[test]
fn reference_is_kept_only_while_it_is_needed() {
    let mut env = cluster();
    submit(&mut env, "dataset://d@1");
    let is_kept_by_task = |env: &StateFixture| {
        let mut references = 0;
        env.state
            .for_each_blob_ref(|blob| references += u32::from(blob.digest == Digest::of(b"one")));
        references > 1
    };

    let inputs = resolve(&env, "t-1", true).expect("it runs").inputs;
    env.queue("t-1/i.check", inputs);
    assert!(is_kept_by_task(&env));
    let refusal = env.apply(Command::RemoveDataset(removal(1)));
    assert!(format!("{refusal:?}").contains("run t-1 uses it"), "{refusal:?}");

    let attempt = env.place("t-1/i.check", &["n1"]);
    env.finish(attempt, Outcome::Succeeded, 0, Default::default());
    assert!(!is_kept_by_task(&env));
}

#[test]
fn reproduction_has_no_drift_checks() {
    let parsed = runyard_pipeline::parse("runyard.yaml", &pipeline(CHAMPION));
    let mut pipeline = parsed.expect("it is valid").pipeline;
    add_preparation_stages(&mut pipeline, |_| None);

    remove_drift_checks(&mut pipeline);
    assert!(!pipeline.to_canonical_json().contains("drift"));
}
