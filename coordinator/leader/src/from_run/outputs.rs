//! Finds a stage's outputs among the files that an ad hoc run has left.

use std::collections::BTreeSet;

use runyard_blobs::RelPath;
use runyard_blobs::files::ExcludeFilter;
use runyard_blobs::tree::TreeListing;
use runyard_pipeline::output_path::{OutputMatcher, literal_dir, path_in_folder};
use runyard_pipeline::{Collect, Output, Stage, fresh_paths};
use runyard_proto::unkept_notice::UNDECLARED_FILES;
use runyard_state::State;
use runyard_state::entity::{OutputRoot, RetainedData};
use runyard_types::Digest;

use super::AdhocTask;

/// Where an ad hoc run has the files of an output.
#[derive(Debug, PartialEq, Eq)]
pub enum OutputSource<'a> {
    /// It has the same output, from `--out` or from MLflow.
    Tree(&'a OutputRoot),
    /// They are among the files of this tree, which has all that it wrote.
    WrittenFiles(Digest),
}

impl<'a> AdhocTask<'a> {
    /// Returns where this task has `output`.
    ///
    /// # Errors
    /// Returns why the files are missing, or may be incomplete.
    pub fn source_of(&self, state: &State, output: &Output) -> Result<OutputSource<'a>, String> {
        let missing = || format!("it did not keep `{}`", output.path);
        let check_retained = |data| match state.is_past_retention(self.run, data) {
            true => Err("its files have expired".to_owned()),
            false => Ok(()),
        };
        let result = &self.task.result;
        check_retained(RetainedData::Outputs)?;

        if let Some(name) = &output.logged_model {
            let models = result.mlflow.iter().flat_map(|mlflow| &mlflow.models);
            return match Vec::from_iter(models.filter(|it| it.name == *name)).as_slice() {
                [model] => Ok(OutputSource::Tree(&model.tree)),
                _ => Err(missing()),
            };
        }
        if !self.stage.outputs.is_empty() || output.from == Collect::All {
            let is_same = |own: &Output| {
                (&own.path, &own.exclude, own.from) == (&output.path, &output.exclude, output.from)
                    && !output.takes_folder
            };
            let own = self.stage.outputs.iter().find(|(_, own)| is_same(own));
            let tree = own.and_then(|(name, _)| result.outputs.get(name.as_str()));
            return tree.map(OutputSource::Tree).ok_or_else(missing);
        }

        let mut by_worker = (self.attempt.workers.iter())
            .map(|worker| worker.kept.iter().find(|it| it.name == UNDECLARED_FILES));
        let written = by_worker.next().flatten().ok_or_else(missing)?;
        check_retained(written.kind.retained_as())?;
        if output.from == Collect::Merged && by_worker.any(|written| written.is_some()) {
            return Err("several of its nodes wrote files".to_owned());
        }
        match &written.tree {
            Some(tree) if written.note.is_empty() => Ok(OutputSource::WrittenFiles(tree.root)),
            _ => Err(format!("it did not keep all of its files ({})", written.note)),
        }
    }
}

/// Returns the tree that an agent would have stored as `output` of `stage`, in a working directory
/// with the `written` files. Returns `None` if that has no file.
pub fn select_written_files(
    mut written: TreeListing,
    stage: &Stage,
    output: &Output,
) -> Option<TreeListing> {
    let path = RelPath::parse(&output.path).ok()?;
    let (matcher, excluded) =
        (OutputMatcher::new(path.as_str()), ExcludeFilter::new(&output.exclude).ok()?);
    let base = if written.dirs.contains(&path) {
        path.as_str()
    } else if written.file(&path).is_some() {
        path.as_str().rsplit_once('/').map_or("", |(dir, _)| dir)
    } else {
        literal_dir(path.as_str())
    };
    let prefix = if base.is_empty() { String::new() } else { format!("{base}/") };

    let kept_paths = fresh_paths(stage);
    let kept = Vec::from_iter(kept_paths.iter().map(|path| OutputMatcher::new(path)));
    let has_match = written.files.iter().any(|file| matcher.covers(file.path.as_str()));
    let beside = written.files.iter().filter(|it| output.takes_folder && has_match && it.size > 0);
    let beside = beside.map(|file| file.path.to_string()).filter(|file| {
        path_in_folder(base, file).is_some() && !kept.iter().any(|it| it.covers(file))
    });
    let beside = BTreeSet::from_iter(beside);
    written.retain_files(|file| {
        (matcher.covers(file) || beside.contains(file))
            && file.strip_prefix(&prefix).is_some_and(|inner| !excluded.excludes_file(inner))
    });

    let strip_base = |path: &mut RelPath| {
        let inner = path.as_str().strip_prefix(&prefix).and_then(|it| RelPath::parse(it).ok());
        inner.map(|inner| *path = inner).is_some()
    };
    written.dirs.retain_mut(strip_base);
    written.files.retain_mut(|file| strip_base(&mut file.path));
    written.links.retain_mut(|link| strip_base(&mut link.path) && strip_base(&mut link.target));
    (!written.files.is_empty()).then_some(written)
}
