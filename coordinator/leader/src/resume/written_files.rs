//! Warns if the outputs of a resumed task lack files that were written before its interruption.
//!
//! Only the checkpoint directory is restored. Partial outputs never are, because they may be incomplete.

use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use runyard_pipeline::{Stage, output_path};
use runyard_state::State;
use runyard_state::entity::{Attempt, KeptKind, Resumption, Run, Task, TaskResult};
use runyard_types::FrozenText::ResumedWithoutFiles;
use runyard_types::{AttemptKey, Digest, escape_invisible};

/// The total size of the names that a run's inherited checkpoints record.
const RECORDED_BYTES_MAX: usize = 32 << 10;
/// Maximum number of files that a warning names.
const NAMED_MAX: usize = 3;

/// Returns the paths of a tree's files, or `None` if it cannot be read.
pub type ListFiles<'a> = &'a dyn Fn(Digest) -> Option<Vec<String>>;

/// Records with the checkpoints that `earlier` saved what their tasks had written. `earlier` may be
/// archived or deleted by the time that the new run's tasks end.
pub fn record_written_files(
    state: &State,
    earlier: &Run,
    resumption: &mut Resumption,
    list_files: ListFiles<'_>,
) {
    let bytes_per_point = RECORDED_BYTES_MAX / resumption.points.values().flatten().count().max(1);
    let points = resumption.points.values_mut().flatten();
    for point in points.filter(|point| point.attempt.task.run() == Some(&earlier.name)) {
        let Some((task, attempt)) = state.attempt(&point.attempt) else { continue };

        let mut bytes = 0;
        let files = written_files(earlier, task, Some(attempt), list_files).into_iter();
        let recorded = files.take_while(|(output, path)| {
            bytes += output.len() + path.len();
            bytes <= bytes_per_point
        });
        point.written_files = recorded.collect();
    }
}

/// Returns a warning if the attempt `key` has resumed, and the outputs of its `result` lack files of
/// the work that it continues.
pub fn missing_files_warning(
    state: &State,
    key: &AttemptKey,
    result: &TaskResult,
    list_files: ListFiles<'_>,
) -> Option<String> {
    let (task, attempt) = state.attempt(key)?;
    let run = state.run(&task.key.project, task.key.run()?)?;
    let checkpoint_dir = &run.stage_of(&task.key)?.checkpoint.as_ref()?.path;
    let written = written_files(run, task, continued_attempt(task, attempt), list_files);

    let mut missing = Vec::new();
    for (name, tree) in &result.outputs {
        let mut expected = written.iter().filter(|(output, _)| output == name).peekable();
        let Some(files) = expected.peek().and_then(|_| list_files(tree.root)) else { continue };
        let present = BTreeSet::from_iter(files);
        missing.extend(expected.filter(|(_, path)| !present.contains(path)));
    }
    if missing.is_empty() {
        return None;
    }

    let named = missing.iter().take(NAMED_MAX);
    let named = named.map(|(output, path)| format!("{output}/{}", escape_invisible(path, 100)));
    Some(format!(
        "its outputs lack files that were {ResumedWithoutFiles}: {}{}; only the checkpoint \
         directory is restored, so write such files inside `{}`",
        Vec::from_iter(named).join(", "),
        if missing.len() > NAMED_MAX { " and more" } else { "" },
        escape_invisible(checkpoint_dir, 100)
    ))
}

/// Returns the earlier attempt of `task` from whose checkpoint `attempt` resumed.
fn continued_attempt<'a>(task: &'a Task, attempt: &Attempt) -> Option<&'a Attempt> {
    let checkpoint = attempt.checkpoints.as_ref()?.resumed_from.as_ref()?;
    task.attempt(checkpoint.attempt).filter(|earlier| earlier.number < attempt.number)
}

/// Returns the files that `task` is known to have written to its outputs, up to the attempt `newest`.
fn written_files(
    run: &Run,
    task: &Task,
    newest: Option<&Attempt>,
    list_files: ListFiles<'_>,
) -> BTreeSet<(String, String)> {
    let attempts = std::iter::successors(newest, |attempt| continued_attempt(task, attempt));
    let kept = attempts.filter_map(|attempt| attempt.workers.first()).flat_map(|it| &it.kept);
    let partial = kept.filter(|kept| kept.kind == KeptKind::Partial);
    let partial = partial.filter_map(|kept| Some((&kept.name, kept.tree.as_ref()?)));

    let inherited = run.inherited_checkpoint(task).map(|point| point.written_files.clone());
    let mut files = inherited.unwrap_or_default();
    for (output, tree) in partial.chain(task.result.outputs.iter()) {
        let paths = list_files(tree.root).into_iter().flatten();
        files.extend(paths.map(|path| (output.clone(), path)));
    }

    let stage = run.stage_of(&task.key);
    files
        .retain(|(output, path)| stage.is_some_and(|stage| is_lost_at_resume(stage, output, path)));
    files
}

/// Returns whether a file of an output is outside the checkpoint directory. One that is missing from
/// that directory was removed by the script, as frameworks do with old saves.
fn is_lost_at_resume(stage: &Stage, output: &str, path: &str) -> bool {
    let output = stage.outputs.get(output).filter(|output| output.logged_model.is_none());
    let Some((output, checkpoint)) = output.zip(stage.checkpoint.as_ref()) else { return false };

    let normalize = |path: &str| -> PathBuf {
        Path::new(path).components().filter(|part| *part != Component::CurDir).collect()
    };
    let file = normalize(output_path::literal_dir(&output.path)).join(path);
    !file.starts_with(normalize(&checkpoint.path))
}
