//! Resolves the text that names a dataset version, a model version or a deployment.

use runyard_pipeline::{DatasetAt, DatasetRef, ModelAt, ModelRef};
use runyard_state::State;
use runyard_state::entity::Ancestor;
use runyard_types::{DatasetName, DeploymentName, Digest, ModelName, ProjectName, TaskKey};
use tonic::Status;

use super::graph::LineageItem;

/// Resolves `text`. Without a scheme, `NAME@…` is a dataset or a model, and `NAME` a deployment, or
/// else the latest version of a dataset.
pub(super) fn resolve(
    state: &State,
    project: &ProjectName,
    text: &str,
) -> Result<LineageItem, Status> {
    let (scheme, rest) = text.split_once("://").unwrap_or(("", text));
    let name = rest.split_once('@').map_or(rest, |(name, _)| name);
    let is_dataset =
        DatasetName::new(name).is_ok_and(|name| state.dataset(project, &name).is_some());
    let is_model = ModelName::new(name).is_ok_and(|name| state.model(project, &name).is_some());
    let is_deployment =
        DeploymentName::new(name).is_ok_and(|name| state.deployment(project, &name).is_some());

    let escaped = text.escape_debug();
    match (scheme, rest.contains('@'), is_dataset, is_model) {
        ("", false, true, false) if !is_deployment => dataset(state, project, rest),
        ("deployment", ..) | ("", false, ..) => revision(state, project, rest),
        ("dataset", _, true, _) | ("", _, true, false) => dataset(state, project, rest),
        ("model", _, _, true) | ("", _, false, true) => model(state, project, rest),
        ("", _, true, true) => match (dataset(state, project, rest), model(state, project, rest)) {
            (Ok(item), Err(_)) | (Err(_), Ok(item)) => Ok(item),
            (Ok(_), Ok(_)) => Err(Status::invalid_argument(format!(
                "both a dataset and a model are named `{name}`; write dataset://{escaped} or \
                 model://{escaped}{}",
                if is_deployment { ", or deployment:// for a revision" } else { "" }
            ))),
            (Err(_), Err(_)) => Err(Status::not_found(format!(
                "neither the dataset nor the model has `{escaped}`; `runyard datasets get {name}` and \
                 `runyard models get {name}` list their versions and aliases"
            ))),
        },
        ("" | "dataset" | "model", ..) => Err(Status::not_found(format!(
            "`{escaped}` not found; `runyard datasets ls` and `runyard models ls` list the names"
        ))),
        _ => Err(Status::invalid_argument(format!(
            "invalid reference `{escaped}`; write NAME@VERSION, NAME@ALIAS or the name of a deployment"
        ))),
    }
}

fn invalid(error: impl std::fmt::Display) -> Status {
    Status::invalid_argument(error.to_string())
}

fn dataset(state: &State, project: &ProjectName, text: &str) -> Result<LineageItem, Status> {
    let reference: DatasetRef = text.parse().map_err(invalid)?;
    // A removed version still has a lineage.
    let numbered = match reference.at {
        DatasetAt::Version(number) => {
            state.dataset(project, &reference.name).and_then(|dataset| dataset.version(number))
        }
        _ => None,
    };

    let version = numbered.map_or_else(|| state.dataset_version(project, &reference), Ok);
    let version = version.map_err(|error| Status::not_found(error.to_string()))?.number;
    Ok(LineageItem::Data(Ancestor::Dataset { name: reference.name, version }))
}

fn model(state: &State, project: &ProjectName, text: &str) -> Result<LineageItem, Status> {
    let ModelRef { name, at } = text.parse().map_err(invalid)?;
    let version = state.model(project, &name).and_then(|model| match at {
        // A removed version still has a lineage.
        ModelAt::Version(number) => model.recorded_version(number),
        ModelAt::Alias(_) => model.version_at(&at),
    });
    let version = version.ok_or_else(|| {
        Status::not_found(format!(
            "model `{name}` has no version or alias `{at}`; `runyard models get {name}` lists them"
        ))
    })?;
    Ok(LineageItem::Data(Ancestor::Model { name, version: version.number }))
}

/// Resolves `NAME@REVISION`, or `NAME` to its serving revision, or else its newest.
fn revision(state: &State, project: &ProjectName, text: &str) -> Result<LineageItem, Status> {
    let (name, number) = text.split_once('@').map_or((text, None), |(name, at)| (name, Some(at)));
    let deployment =
        DeploymentName::new(name).ok().and_then(|name| state.deployment(project, &name));
    let deployment = deployment.ok_or_else(|| {
        Status::not_found(format!(
            "deployment `{0}` not found; for a dataset or a model, add a version or an alias, as in {0}@1",
            name.escape_debug()
        ))
    })?;

    let number = match number {
        Some(text) => text.parse().ok(),
        None => deployment.serving.or(Some(deployment.newest_revision_number())),
    };
    let revision = number.and_then(|number| deployment.revision(number)).ok_or_else(|| {
        Status::not_found(format!(
            "deployment `{name}` has no such revision; `runyard describe {name}` lists them"
        ))
    })?;
    Ok(LineageItem::Revision(deployment.name.clone(), revision.number))
}

/// Returns the task that made a version, and the version's tree.
pub(super) fn producer_and_root(
    state: &State,
    project: &ProjectName,
    subject: &Ancestor,
) -> Result<(TaskKey, Digest), Status> {
    let task_and_root = match subject {
        Ancestor::Dataset { name, version } => {
            let version =
                state.dataset(project, name).and_then(|dataset| dataset.version(*version));
            version
                .filter(|version| version.removed.is_none())
                .map(|version| (version.task.clone(), version.root))
        }
        Ancestor::Model { name, version } => {
            let version = state.model(project, name).and_then(|model| model.version(*version));
            // `source` is the MLflow URI that the version was registered from.
            if version.is_some_and(|version| version.task.is_some() && version.source.is_some()) {
                return Err(Status::failed_precondition(format!(
                    "{subject} was registered through MLflow, so it is no output that a new run could be \
                     compared with; register models with an output's `register:` to reproduce them"
                )));
            }
            version.map(|version| (version.task.clone(), version.root))
        }
        Ancestor::Remote { .. }
        | Ancestor::File { .. }
        | Ancestor::Reused { .. }
        | Ancestor::Checkpoint { .. }
        | Ancestor::Selection(_) => None,
    };

    match task_and_root {
        Some((Some(task), root)) => Ok((task, root)),
        Some((None, _)) => Err(Status::failed_precondition(format!(
            "{subject} was added by a user, so there is no run to repeat; `runyard lineage {subject}` shows who added it"
        ))),
        None => Err(Status::failed_precondition(format!(
            "{subject} has been removed, and its inputs are no longer kept"
        ))),
    }
}

/// Checks that none of the versions that `subject` was made from has been removed.
pub(super) fn check_inputs_remain(
    state: &State,
    project: &ProjectName,
    subject: &Ancestor,
) -> Result<(), Status> {
    let inputs = super::graph::made_from(state, project, subject);
    let mut selected_from = Vec::new();
    for input in inputs {
        let Ancestor::Selection(selection) = input else { continue };
        if let Some(loss) = state.describe_lost_selection(project, selection) {
            return Err(Status::failed_precondition(format!(
                "cannot reproduce {subject}: it was made from {input}, which {loss}; start a new run on \
                 the current data"
            )));
        }
        let (name, version) = (selection.dataset.clone(), selection.version);
        selected_from.push(Ancestor::Dataset { name, version });
    }

    // A selection outlives its version. The submission is refused if a stage reads the whole version too.
    let inputs = inputs.iter().filter(|input| {
        !selected_from.contains(input) || !state.has_expired_version(project, input)
    });
    let mut removed = inputs.filter_map(|input| Some((input, state.removal_of(project, input)?)));
    match removed.next() {
        Some((input, removal)) => Err(Status::failed_precondition(format!(
            "cannot reproduce {subject}: it was made from {input}, which was {removal}; start a new \
             run on the current data"
        ))),
        None => Ok(()),
    }
}
