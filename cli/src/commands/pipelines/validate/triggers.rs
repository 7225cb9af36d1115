//! Checks a pipeline's triggers and concurrency group against the git work tree that holds it.

use std::path::Path;

use runyard_client::files;
use runyard_pipeline::{
    Pipeline, PushGroup, TriggerWarning, is_pipeline_file_name, unmatched_trigger_paths,
};

use crate::commands::pipelines::pipeline_file::{DEFAULT_NAME, PipelineFile, with_imports};
use crate::commands::runs::run::{work_tree_paths, work_tree_root};

/// Maximum number of other pipeline files whose concurrency groups are compared.
const OTHER_FILES_MAX: usize = 50;

#[derive(Debug, Default)]
pub(super) struct TriggerFindings {
    pub(super) warnings: Vec<String>,
    /// Says how to connect a file that `repos add` does not read by default.
    pub(super) note: Option<String>,
}

/// Returns nothing for a file outside a work tree.
pub(super) async fn inspect(file: &PipelineFile) -> TriggerFindings {
    inspect_in_work_tree(file).await.unwrap_or_default()
}

async fn inspect_in_work_tree(file: &PipelineFile) -> Option<TriggerFindings> {
    let pipeline = &file.pipeline;
    if !pipeline.triggers.need_repository() {
        return None;
    }
    let root = work_tree_root(&file.folder()).await?;
    let absolute_path = fs_err::canonicalize(&file.path).ok()?;
    let own_path = absolute_path.strip_prefix(&root).ok()?.to_str()?;

    let mut paths = work_tree_paths(&root).await?;
    let submodules = paths.iter().filter(|path| !path.ends_with('/') && root.join(path).is_dir());
    let submodules: Vec<String> = submodules.map(|path| format!("{path}/")).collect();
    paths.extend(submodules);

    let mut warnings = unmatched_trigger_paths(pipeline, own_path, &paths);
    warnings.extend(shared_groups(pipeline, own_path, &root, &paths));
    let warnings = warnings.iter().map(|warning| format!("{}; {}", warning.message, warning.help));
    let note = (own_path != DEFAULT_NAME).then(|| {
        format!(
            "its triggers fire once it is connected with `runyard repos add URL --file {own_path}`"
        )
    });
    Some(TriggerFindings { warnings: warnings.collect(), note })
}

/// Warns about the other pipeline files among `paths` that have the same concurrency group.
fn shared_groups(
    pipeline: &Pipeline,
    own_path: &str,
    root: &Path,
    paths: &[String],
) -> Vec<TriggerWarning> {
    let same_repository = "";
    let Some(group) = PushGroup::of(pipeline, same_repository, own_path) else { return Vec::new() };

    let others = paths.iter().filter(|path| is_pipeline_file_name(path) && *path != own_path);
    let shared = others.take(OTHER_FILES_MAX).filter_map(|path| {
        let text = with_imports(&root.join(path), &files::read_text(&root.join(path)).ok()?);
        let other = runyard_pipeline::parse(path, &text).ok()?.pipeline;
        group.shared_with(&PushGroup::of(&other, same_repository, path)?)
    });
    shared.collect()
}
