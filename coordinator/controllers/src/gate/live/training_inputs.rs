//! Lists the stored tables from which a model may have been trained.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::BlobStore;
use runyard_leader::stage_spec::include_patterns;
use runyard_pipeline::{IncludeFilter, Source, Stage};
use runyard_state::State;
use runyard_state::entity::{Ancestor, ModelVersion, ResolvedSource, Task};
use runyard_tables::FileKind;
use runyard_types::{Digest, ProjectName};

use super::files::{TRAINING_BUDGET, job_file, spread};
use crate::gate::job::JobFile;
use crate::leaks::is_held_out;

/// The most inputs that are listed together. The outputs of a matrix are one input each.
const INPUTS_MAX: usize = 64;

/// Stored data that a stage read.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TrainingInput {
    /// Such as `dataset://churn@3`.
    label: String,
    root: Digest,
    include: Vec<String>,
    /// Whether the input has a name such as `test`.
    is_held_out: bool,
    /// Whether its captured rows have expired, although the store may still have them.
    is_expired: bool,
    /// Whether it is a selection of captured rows. An empty one is not, because it has no origin.
    is_selection: bool,
}

/// The files that are read of some inputs.
#[derive(Debug, Default)]
pub(super) struct TrainingFiles {
    pub(super) files: Vec<JobFile>,
    /// The label of each file's input, by the file's name in the job.
    pub(super) labels: BTreeMap<String, String>,
    /// Whether some files were left out, to stay within the budget.
    pub(super) is_sample: bool,
}

/// Returns groups of inputs, the nearest to the model first: those of the stage that made it, then those
/// of the stages before that. Without the model's run in `state`, it returns the recorded lineage.
pub(super) fn training_inputs(
    state: &State,
    project: &ProjectName,
    version: &ModelVersion,
) -> Vec<Vec<TrainingInput>> {
    let groups = inputs_in_run(state, version)
        .unwrap_or_else(|| vec![recorded_inputs(state, project, &version.made_from)]);
    prefer_selections(groups)
}

/// Keeps only the selected traffic, if there is any. A script may not read the other inputs, and with
/// them the traffic that a model was trained on would still be drift.
fn prefer_selections(mut groups: Vec<Vec<TrainingInput>>) -> Vec<Vec<TrainingInput>> {
    let is_traffic = |input: &TrainingInput| input.is_selection && !input.is_held_out;
    if groups.iter().flatten().any(is_traffic) {
        for inputs in &mut groups {
            inputs.retain(is_traffic);
        }
    }
    groups
}

fn inputs_in_run(state: &State, version: &ModelVersion) -> Option<Vec<Vec<TrainingInput>>> {
    let task = state.tasks.get(version.task.as_ref()?)?;
    // A reused task has no inputs.
    let run =
        state.run(&task.key.project, task.key.run()?).filter(|it| it.policy.reuses.is_none())?;
    let stage = run.definition_of(task)?;

    let inputs_of = |stage: &Stage, task: &Task| -> Vec<TrainingInput> {
        let inputs = task.inputs.iter().filter_map(|input| {
            let (name, declared) = stage.inputs.get_key_value(input.name.as_str())?;
            let ResolvedSource::Tree(root) = input.source else { return None };
            let origin = state.input_origin(run, stage, name);
            let is_expired = origin.as_ref().is_some_and(|it| has_expired(state, &run.project, it));
            let is_selection = matches!(origin, Some(Ancestor::Selection(_)));
            let label = match origin {
                _ if declared.streamed || matches!(declared.source, Source::Model(_)) => {
                    return None;
                }
                Some(origin @ (Ancestor::Dataset { .. } | Ancestor::Selection(_))) => {
                    origin.to_string()
                }
                _ => input.declared_source.clone(),
            };
            let include = include_patterns(stage, &input.name).to_vec();
            let is_held_out = is_held_out(&input.name);
            Some(TrainingInput { label, root, include, is_held_out, is_expired, is_selection })
        });
        inputs.collect()
    };

    // A built-in stage reads more than it passes on, such as the rows that it does not select.
    let lenders = run.pipeline.lenders(&[stage.name.clone()].into());
    let earlier = run
        .pipeline
        .user_stages()
        .filter(|other| lenders.contains(&other.name) && other.name != stage.name);
    let earlier = earlier.flat_map(|stage| {
        let mut tasks = state.stage_tasks(&run.project, &run.name, &stage.name);
        let task = tasks.find(|task| !task.inputs.is_empty());
        task.map(|task| inputs_of(stage, task)).unwrap_or_default()
    });
    let earlier: BTreeSet<TrainingInput> = earlier.collect();
    Some(vec![inputs_of(stage, task), earlier.into_iter().collect()])
}

fn recorded_inputs(
    state: &State,
    project: &ProjectName,
    made_from: &[Ancestor],
) -> Vec<TrainingInput> {
    let is_selected = |name, number| {
        made_from.iter().any(|ancestor| {
            matches!(ancestor, Ancestor::Selection(it) if it.dataset == name && it.version == number)
        })
    };
    let inputs = made_from.iter().filter_map(|ancestor| {
        let root = match ancestor {
            Ancestor::Dataset { name, version } if !is_selected(name.clone(), *version) => {
                let version = state.dataset(project, name)?.version(*version)?;
                version.in_place.is_none().then_some(version.root)?
            }
            Ancestor::Selection(selection) => selection.root,
            Ancestor::File { root, .. } | Ancestor::Remote { root: Some(root), .. } => *root,
            _ => return None,
        };
        let (label, is_expired) = (ancestor.to_string(), has_expired(state, project, ancestor));
        let is_selection = matches!(ancestor, Ancestor::Selection(_));
        Some(TrainingInput {
            label,
            root,
            include: Vec::new(),
            is_held_out: false,
            is_expired,
            is_selection,
        })
    });
    inputs.collect()
}

fn has_expired(state: &State, project: &ProjectName, data: &Ancestor) -> bool {
    match data {
        Ancestor::Selection(selection) => {
            state.describe_lost_selection(project, selection).is_some()
        }
        Ancestor::Dataset { name, version } => {
            let version =
                state.dataset(project, name).and_then(|dataset| dataset.version(*version));
            version.is_some_and(|version| version.is_expired())
        }
        _ => false,
    }
}

/// Lists the tables of `inputs`, without those that are named like test data unless all are. Reading the
/// store blocks.
pub(super) fn list_tables(
    store: &BlobStore,
    project: &ProjectName,
    inputs: &[TrainingInput],
) -> Result<TrainingFiles, String> {
    let mut tables = Vec::new();
    for (number, input) in inputs.iter().take(INPUTS_MAX).enumerate() {
        let label = &input.label;
        // The other inputs alone would pass for all of the training data.
        if input.is_expired {
            return Err(format!(
                "the model's training data ({label}) has expired; train on newer rows with `rows:`, or \
                 set `keep-for-models` in `capture`"
            ));
        }
        let tree = store.listing(project, input.root).map_err(|_| {
            format!("the model's training data ({label}) is no longer stored; train it again")
        })?;
        let filter = IncludeFilter::new(&input.include)?;

        for file in &tree.files {
            let path = file.path.as_str();
            if file.size > 0 && FileKind::of_path(path).may_be_table() && filter.matches(path) {
                let file = JobFile { name: format!("{number}/{path}"), ..job_file(file) };
                tables.push((file, label, input.is_held_out || is_held_out(path)));
            }
        }
    }
    if tables.iter().any(|(.., is_held_out)| !is_held_out) {
        tables.retain(|(.., is_held_out)| !is_held_out);
    }

    let count = tables.len();
    let labels = tables.iter().map(|(file, label, _)| (file.name.clone(), (*label).clone()));
    let labels = labels.collect();
    let files = tables.into_iter().map(|(file, ..)| file).collect();
    let files = TRAINING_BUDGET.take(files, spread(count));
    if files.is_empty() && count > 0 {
        return Err(format!(
            "each table of the model's training data exceeds {} GiB; split it into smaller files",
            TRAINING_BUDGET.bytes >> 30
        ));
    }
    Ok(TrainingFiles { is_sample: files.len() < count, files, labels })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selected_traffic_alone_is_the_reference_unless_it_is_held_out() {
        let input = |is_selection, is_held_out| TrainingInput {
            label: String::new(),
            root: Digest::of(b"rows"),
            include: Vec::new(),
            is_held_out,
            is_expired: false,
            is_selection,
        };
        let (original, traffic, test) =
            (input(false, false), input(true, false), input(true, true));

        let retrained = vec![vec![original.clone(), traffic.clone()], vec![original.clone()]];
        assert_eq!(prefer_selections(retrained), [vec![traffic], vec![]]);
        let tested = vec![vec![original, test]];
        assert_eq!(prefer_selections(tested.clone()), tested);
    }
}
