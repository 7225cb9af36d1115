//! Compares the code and the inputs of each compared run with those of the first.

use std::collections::{BTreeMap, BTreeSet};

use runyard_blobs::Tree;
use runyard_pipeline::{Source, Stage};
use runyard_proto::v1::{InputChange, RunChanges};
use runyard_state::State;
use runyard_state::entity::{Ancestor, ResolvedSource, RetainedData, Run};
use runyard_support::{error_chain, truncate_with_ellipsis};
use runyard_types::{Digest, Name};

use super::code_diff::{DiffBudget, changed_files};
use super::target::CurveTarget;

/// Maximum number of changed files, and separately of inputs, in one response.
const ENTRIES_MAX: usize = 2_000;
/// Maximum number of code snapshots that are compared with the first.
const SNAPSHOTS_MAX: usize = 10;
/// An input's description is truncated to this many bytes.
const VALUE_BYTES_MAX: usize = 300;

/// Returns the changes of each target, in order. Only the first target of each later run has any.
/// `None` stands for an MLflow run. Blocks.
pub(super) fn run_changes(
    targets: &[Option<CurveTarget>],
    wants_diffs: bool,
    is_whole: bool,
) -> Vec<Option<RunChanges>> {
    let mut seen_runs = BTreeSet::new();
    let mut sides: Vec<Option<RunSide<'_>>> = Vec::new();
    for target in targets {
        let side = target.as_ref().and_then(RunSide::new);
        sides.push(side.filter(|side| seen_runs.insert(side.run.name.clone())));
    }
    let Some(base) = sides.iter_mut().find_map(Option::take) else {
        return vec![None; targets.len()];
    };

    let compared_runs = seen_runs.len().saturating_sub(1).max(1);
    let mut comparer = RunComparer {
        base_inputs: base.inputs(),
        base,
        base_code: None,
        snapshots_read: 0,
        snapshots_max: if is_whole { usize::MAX } else { SNAPSHOTS_MAX },
        entries_max: if is_whole { usize::MAX } else { ENTRIES_MAX / compared_runs },
        value_bytes_max: if is_whole { usize::MAX } else { VALUE_BYTES_MAX },
        budget: wants_diffs.then(DiffBudget::new),
    };
    sides.iter().map(|side| side.as_ref().map(|side| comparer.compare(side))).collect()
}

/// What a stage has read as one of its inputs.
#[derive(Debug, Clone, PartialEq, Eq)]
struct InputValue {
    text: String,
    /// Whether the same text can stand for other content.
    is_uncertain: bool,
}

impl From<String> for InputValue {
    fn from(text: String) -> Self {
        Self { text, is_uncertain: false }
    }
}

/// A run's inputs by stage and name.
type RunInputs = BTreeMap<(String, String), InputValue>;

/// One run of a comparison.
#[derive(Clone, Copy)]
struct RunSide<'a> {
    target: &'a CurveTarget,
    run: &'a Run,
}

impl<'a> RunSide<'a> {
    fn new(target: &'a CurveTarget) -> Option<Self> {
        let state = target.state();
        let task = *target.resolve().ok()?.tasks(state).first()?;
        Some(Self { target, run: state.run(&task.key.project, task.key.run()?)? })
    }

    /// Lists the code snapshot. The error says why it cannot be compared.
    fn code(self) -> Result<Tree, String> {
        let Run { project, name, .. } = self.run;
        let root: Digest = self.run.code_root.ok_or_else(|| format!("{name} has no code"))?;

        self.target.ctx.store.tree(project, root).map_err(|error| {
            let state = self.target.state();
            if !error.is_transient() && state.is_past_retention(self.run, RetainedData::Outputs) {
                let expiry = state.retention.describe_expiry(project, RetainedData::Outputs);
                return format!("the files of {name} have {expiry}");
            }
            format!("failed to read the files of {name}: {}", error_chain(&error))
        })
    }

    /// Returns what the stages take from outside the run. Their commands count too, because an ad
    /// hoc run has its command in no file.
    fn inputs(self) -> RunInputs {
        let (state, run) = (self.target.state(), self.run);
        let mut inputs = RunInputs::new();
        for stage in run.pipeline.user_stages() {
            let mut add = |name: &str, value: InputValue| {
                inputs.insert((stage.name.to_string(), name.to_owned()), value);
            };
            for (name, input) in &stage.inputs {
                if input.source.stage().is_none() {
                    add(name.as_str(), input_value(state, run, stage, name, &input.source));
                }
            }

            if let Some(command) = stage.command() {
                add("(command)", command.trim().to_owned().into());
            }
            if let Some(image) = &stage.image {
                add("(image)", image.to_string().into());
            }

            let tasks = || state.stage_tasks(&run.project, &run.name, &stage.name);
            if let Some(point) = tasks().find_map(|task| run.inherited_checkpoint(task)) {
                add("(checkpoint)", format!("from {}", point.attempt).into());
            }
            for input in tasks().take(1).flat_map(|task| &task.inputs) {
                match &input.source {
                    ResolvedSource::Image(image) => add("(image)", image.to_string().into()),
                    ResolvedSource::Git { commit, .. } => {
                        add(&format!("({})", input.declared_source), commit.clone().into());
                    }
                    ResolvedSource::Tree(_) | ResolvedSource::Mount { .. } => {}
                }
            }
        }
        inputs
    }
}

fn input_value(
    state: &State,
    run: &Run,
    stage: &Stage,
    name: &Name,
    source: &Source,
) -> InputValue {
    let was_read = (state.stage_tasks(&run.project, &run.name, &stage.name))
        .any(|task| task.inputs.iter().any(|input| input.name == name.as_str()));

    match state.input_origin(run, stage, name) {
        Some(Ancestor::Remote { pin, .. }) if pin.is_empty() && was_read => {
            InputValue { text: format!("{source} (content unknown)"), is_uncertain: true }
        }
        Some(Ancestor::Remote { pin, .. }) if pin.is_empty() => {
            format!("{source} (not read)").into()
        }
        Some(origin) => origin.to_string().into(),
        None => format!("{source} (not read)").into(),
    }
}

/// Compares runs with `base`, within the limits of one response.
struct RunComparer<'a> {
    base: RunSide<'a>,
    base_inputs: RunInputs,
    /// Read when the first run with other code needs it.
    base_code: Option<Result<Tree, String>>,
    snapshots_read: usize,
    snapshots_max: usize,
    /// The share of [`ENTRIES_MAX`] for each run.
    entries_max: usize,
    value_bytes_max: usize,
    /// `None` if no diffs were requested.
    budget: Option<DiffBudget>,
}

impl RunComparer<'_> {
    fn compare(&mut self, side: &RunSide<'_>) -> RunChanges {
        let mut inputs = changed_inputs(&self.base_inputs, &side.inputs(), self.value_bytes_max);
        let input_count = inputs.len() as u32;
        inputs.truncate(self.entries_max);

        let mut changes = RunChanges {
            run: side.run.name.to_string(),
            base_run: self.base.run.name.to_string(),
            inputs,
            input_count,
            ..RunChanges::default()
        };
        // Equal roots need no listing, so they are known even after the code has expired.
        if side.run.code_root != self.base.run.code_root
            && let Err(reason) = self.add_files(side, &mut changes)
        {
            changes.code_note =
                format!("it differs from that of {}, but {reason}", changes.base_run);
        }
        changes
    }

    fn add_files(&mut self, side: &RunSide<'_>, changes: &mut RunChanges) -> Result<(), String> {
        if self.snapshots_read == self.snapshots_max {
            return Err(format!("one comparison lists the files of at most {SNAPSHOTS_MAX} runs"));
        }
        let base = self.base;
        let before = self.base_code.get_or_insert_with(|| base.code()).as_ref();
        let before = before.map_err(String::clone)?;
        self.snapshots_read += 1;
        let after = side.code()?;

        let files = changed_files(before, &after);
        let chunks = side.target.ctx.store.chunk_source(&side.run.project);
        changes.file_count = files.len() as u32;
        for file in files.iter().take(self.entries_max) {
            changes.files.push(file.to_message(&chunks, self.budget.as_mut()));
        }
        Ok(())
    }
}

fn changed_inputs(before: &RunInputs, after: &RunInputs, bytes_max: usize) -> Vec<InputChange> {
    let text = |value: Option<&InputValue>| {
        value.map_or_else(String::new, |value| truncate_with_ellipsis(&value.text, bytes_max))
    };

    let keys: BTreeSet<_> = before.keys().chain(after.keys()).collect();
    let change = |key: &(String, String)| {
        let (old, new) = (before.get(key), after.get(key));
        let (stage, name) = key.clone();
        (old != new || new.is_some_and(|value| value.is_uncertain)).then(|| InputChange {
            stage,
            name,
            before: text(old),
            after: text(new),
        })
    };
    keys.into_iter().filter_map(change).collect()
}

#[cfg(test)]
mod tests;
