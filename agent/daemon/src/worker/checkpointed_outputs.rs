//! Lists the files of a running stage's outputs that are saved beside its checkpoint directory.

use std::path::Path;

use runyard_blobs::RelPath;
use runyard_blobs::files::{ExcludeFilter, RootDir};
use runyard_pipeline::output_path::{literal_dir, path_in_folder};
use runyard_proto::agent::{OutputSpec, WorkerSpec};

use super::file_walk::{ENTRIES_MAX, path_below, walk};
use super::input_plan::destination_of;
use super::output_files;

/// Returns the paths in `work` of the outputs' files that are outside the checkpoint directory and the
/// mounts, each once. Blocks.
pub(super) fn list(spec: &WorkerSpec, work: &Path) -> Vec<RelPath> {
    let Ok(root) = RootDir::open(work) else { return Vec::new() };
    let checkpoint_dir = spec.checkpoints.as_ref().and_then(|rule| RelPath::parse(&rule.path).ok());
    let mounts = spec.inputs.iter().filter(|input| !input.mount.is_empty());
    let mounts = mounts.filter_map(|input| destination_of(input).ok());
    let restored: Vec<RelPath> = mounts.chain(checkpoint_dir).collect();
    let is_restored =
        |path: &RelPath| restored.iter().any(|dir| dir == path || path_below(dir, path).is_some());

    let mut files = Vec::new();
    for output in &spec.outputs {
        // An invalid output fails the stage at its end.
        let Ok(filter) = ExcludeFilter::new(&output.exclude) else { continue };
        if let Some(folder) = taken_folder(&root, output) {
            walk(&root, &folder, ENTRIES_MAX, |visited| {
                // The slash keeps the rules for the names of files from matching a directory.
                let path = format!("{}{}", visited.path, if visited.is_dir { "/" } else { "" });
                let is_wanted = !is_restored(&visited.path)
                    && path_in_folder(folder.as_str(), &path).is_some_and(|name| {
                        !filter.excludes(name.trim_end_matches('/'), visited.is_dir)
                    });
                files.extend((is_wanted && !visited.is_dir).then(|| visited.path.clone()));
                is_wanted
            });
        }
        let Ok(found) = output_files::find(work, output, &spec.inputs) else { continue };

        for entry in found.entries.iter().filter(|entry| !is_restored(entry)) {
            if root.open_subdir(entry).is_err() {
                files.push(entry.clone());
                continue;
            }
            walk(&root, entry, ENTRIES_MAX, |visited| {
                let name = path_below(&found.base, &visited.path).unwrap_or_default();
                let is_wanted =
                    !is_restored(&visited.path) && !filter.excludes(name, visited.is_dir);
                files.extend((is_wanted && !visited.is_dir).then(|| visited.path.clone()));
                is_wanted
            });
        }
    }
    files.sort();
    files.dedup();
    files
}

/// Returns the folder whose files `with-folder` adds to `output`, even if its own file does not exist yet.
fn taken_folder(work: &RootDir, output: &OutputSpec) -> Option<RelPath> {
    let path = RelPath::parse(&output.path).ok()?;
    if !output.takes_folder || work.open_dir(&path).is_ok() {
        return None;
    }
    let literal = RelPath::parse(literal_dir(path.as_str())).ok()?;
    if literal == path { path.parent_and_name().map(|(parent, _)| parent) } else { Some(literal) }
}

#[cfg(test)]
mod tests {
    use runyard_proto::agent::Checkpoints;

    use super::*;

    #[test]
    fn files_of_outputs_are_listed_unless_they_are_in_the_checkpoint_or_excluded() {
        let work = tempfile::tempdir().expect("a folder");
        let files = "out/best.pt out/a.log out/ckpt/last.pt out/plots/loss.png report.md other";
        for file in files.split(' ').map(|file| work.path().join(file)) {
            fs_err::create_dir_all(file.parent().expect("a parent")).expect("made");
            fs_err::write(file, "x").expect("written");
        }

        let outputs = ["out", "*.md", "out/ckpt/last.pt", "later"].map(|path| OutputSpec {
            path: path.into(),
            exclude: vec!["*.log".into()],
            ..OutputSpec::default()
        });
        let checkpoints =
            Some(Checkpoints { path: "./out/ckpt/".into(), ..Checkpoints::default() });
        let spec = WorkerSpec { outputs: outputs.into(), checkpoints, ..WorkerSpec::default() };
        let listed = list(&spec, work.path());
        let listed: Vec<_> = listed.iter().map(RelPath::as_str).collect();
        assert_eq!(listed, ["out/best.pt", "out/plots/loss.png", "report.md"]);

        let path = "out/plots/later.pt".into();
        let outputs = vec![OutputSpec { path, takes_folder: true, ..OutputSpec::default() }];
        let listed = list(&WorkerSpec { outputs, ..spec }, work.path());
        assert!(listed.iter().map(RelPath::as_str).eq(["out/plots/loss.png"]));
    }
}
