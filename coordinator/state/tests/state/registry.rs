//! Tests datasets, added models, registered outputs and data triggers.

mod conditions;
mod datasets;
mod erasure;
mod models;
mod properties;
mod restored;
mod runs;
mod triggers;

use std::collections::BTreeMap;

use runyard_state::entity::{
    DataFiring, OutputRoot, ResolvedInput, ResolvedSource, SubmittedFile, TaskResult,
    TriggerDeclaration, TriggerOwner,
};
use runyard_state::{
    AddDatasetVersion, AddModelVersion, Command, CommandReply, DataTriggerChange, ModelNotes,
    RemoveDataset, Resolution, SetDatasetAlias, SubmitRun, VersionContent,
};
use runyard_types::Digest;

use super::common::{TestEnv, project, task};

fn finalized() -> TestEnv {
    let mut env = TestEnv::with_nodes(1, 4);
    env.finalize();
    env
}

fn content(text: &str) -> VersionContent {
    VersionContent { root: Digest::of(text.as_bytes()), bytes: 10, files: 1 }
}

fn add(dataset: &str, text: &str) -> Command {
    Command::AddDatasetVersion(Box::new(AddDatasetVersion {
        project: project(),
        dataset: dataset.parse().expect("a name"),
        content: content(text),
        in_place: None,
        base: None,
        message: String::new(),
        principal: "ann".into(),
    }))
}

fn add_model(model: &str, text: &str, alias: Option<&str>) -> Command {
    Command::AddModelVersion(Box::new(AddModelVersion {
        project: project(),
        model: model.parse().expect("a name"),
        content: content(text),
        source: "out/model".into(),
        notes: ModelNotes::default(),
        alias: alias.map(|alias| alias.parse().expect("a name")),
        principal: "ann".into(),
        task: None,
    }))
}

fn alias(dataset: &str, alias: &str, version: Option<u64>) -> Command {
    Command::SetDatasetAlias(SetDatasetAlias {
        project: project(),
        dataset: dataset.parse().expect("a name"),
        alias: alias.parse().expect("a name"),
        version,
        principal: "ann".into(),
    })
}

fn remove(dataset: &str, version: Option<u64>) -> Command {
    let dataset = dataset.parse().expect("a name");
    Command::RemoveDataset(RemoveDataset {
        project: project(),
        dataset,
        version,
        principal: "ann".into(),
    })
}

fn registered(version: u64, existed: bool) -> CommandReply {
    CommandReply::Registered { version, existed }
}

/// Returns a pipeline whose stage `work` reads the dataset `from`, which triggers it, and registers
/// the dataset `to`.
fn step(name: &str, from: &str, to: &str) -> String {
    format!(
        "version: 1\nname: {name}\ntriggers: {{ dataset: [{from}] }}\nstages:\n  work:\n    run: 'true'\n    \
         inputs: {{ data: 'dataset://{from}@latest' }}\n    outputs: {{ out: {{ path: out, register: {to} }} }}\n"
    )
}

/// Builds a user's submission that declares the file's data trigger.
fn declaring(env: &mut TestEnv, text: &str) -> SubmitRun {
    let submission = env.submission(text);
    let file =
        SubmittedFile { name: "runyard.yaml".into(), text: text.into(), params: BTreeMap::new() };
    let declaration = TriggerDeclaration::from_pipeline(&submission.pipeline);
    SubmitRun {
        data_trigger: declaration.map(|it| DataTriggerChange::Declare(it, file)),
        ..submission
    }
}

fn submit(submission: SubmitRun) -> Command {
    Command::SubmitRun(Box::new(submission))
}

fn owner(pipeline: &str) -> TriggerOwner {
    TriggerOwner::Submitted(pipeline.parse().expect("a name"))
}

fn pending(env: &TestEnv, pipeline: &str) -> Vec<DataFiring> {
    let trigger = env.state.data_triggers.triggers.get(&(project(), owner(pipeline)));
    trigger.into_iter().flat_map(|trigger| trigger.pending.iter().cloned()).collect()
}

/// Builds the submission with which the leader handles a pipeline's oldest pending firing.
fn fire(env: &mut TestEnv, pipeline: &str) -> Option<SubmitRun> {
    let firing = pending(env, pipeline).into_iter().next()?;
    let template =
        env.state.data_triggers.triggers[&(project(), owner(pipeline))].template.clone()?;
    let mut submission = env.submission(&template.file.text);
    submission.pinned = env.state.pins_of_firing(&project(), &firing);
    submission.policy.data_firing = Some(Box::new(firing));
    submission.data_trigger = Some(DataTriggerChange::Fire(owner(pipeline)));
    Some(submission)
}

/// Returns a cache hit for a task with the inputs `read`, whose output `out` has the content `text`.
fn restored(read: &[(&str, &str)], text: &str) -> Resolution {
    let input = |(name, text): &(&str, &str)| ResolvedInput {
        name: (*name).to_owned(),
        declared_source: String::new(),
        source: ResolvedSource::Tree(content(text).root),
        workspace_path: None,
        matrix_dir: None,
        warning: None,
        arch: None,
    };
    let output = OutputRoot { root: content(text).root, kind: String::new(), bytes: 10, files: 1 };
    Resolution::Restore {
        content_key: Digest::of(b"key"),
        inputs: read.iter().map(input).collect(),
        result: TaskResult { outputs: [("out".to_owned(), output)].into(), ..Default::default() },
        reason: String::new(),
    }
}

/// Restores a task that has the input `data`.
fn restore(env: &mut TestEnv, key: &str, text: &str) {
    env.resolve_one(&task(key), restored(&[("data", "")], text));
}

/// Returns the messages of the events of one kind.
fn events(env: &TestEnv, kind: &str) -> Vec<String> {
    let own = env.state.events.values().filter(|event| event.kind.name() == kind);
    own.map(|event| event.kind.message()).collect()
}

#[test]
fn version_is_refused_if_its_base_is_no_longer_the_latest() {
    let mut env = finalized();
    let made_from = |base, text| {
        let Command::AddDatasetVersion(mut command) = add("rows", text) else { unreachable!() };
        command.base = Some(base);
        Command::AddDatasetVersion(command)
    };
    assert_eq!(env.ok(made_from(0, "a")), registered(1, false));
    assert_eq!(env.ok(made_from(1, "a b")), registered(2, false));
    for stale in [0, 1] {
        assert!(env.refused(made_from(stale, "a c")).contains("repeat the command"));
    }

    env.ok(remove("rows", Some(2)));
    assert!(env.refused(made_from(2, "a b c")).contains("repeat the command"));
    let mut unfinalized = env.state.clone();
    unfinalized.version = 4;
    assert!(unfinalized.check_version_allows(&made_from(1, "a c")).is_err());
}
