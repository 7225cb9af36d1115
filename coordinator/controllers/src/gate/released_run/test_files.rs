//! Replaces the test's files in the code snapshot of a release with today's.
//!
//! A script may open a `file:` input by its path in the repository, so those files are replaced too.

use std::path::Path;

use runyard_blobs::{BlobStore, RelPath, TreeListing};
use runyard_leader::content_key::test_file_patterns;
use runyard_pipeline::{Source, Stage, TestDefinition};
use runyard_support::error_chain;
use runyard_types::{Digest, ProjectName};

/// Stores the released snapshot with the test's files of the current one, and returns its root.
///
/// # Errors
/// Fails if the store does, or if the released code could not get today's data at its old path.
pub(super) fn with_test_files(
    store: &BlobStore,
    project: &ProjectName,
    roots: [Digest; 2],
    [judged, evaluation]: [&Stage; 2],
    test: &TestDefinition,
) -> Result<Digest, String> {
    let failure = |cause: String| format!("failed to add today's test files to its code: {cause}");
    let [released, current] = roots
        .map(|root| store.listing(project, root).map_err(|error| failure(error_chain(&error))));
    let (mut released, mut current) = (released?, current?);

    let mut parts = Vec::new();
    for name in &test.inputs {
        if let Some((old, new)) = judged.inputs.get(name).zip(evaluation.inputs.get(name))
            && let Source::File(old_path) = &old.source
            && old.source != new.source
            // Code whose data a parameter chooses has no fixed path to it.
            && old.chosen_patterns.is_empty()
            && new.at.as_deref().map(Path::new) != Some(Path::new(old_path))
            && has_files_of(&released, &old.source)
        {
            let moved = at_old_path(&current, [&old.source, &new.source]);
            parts
                .push(moved.ok_or_else(|| {
                    format!("its code has the earlier test data at `{old_path}`")
                })?);
        }
    }

    let patterns = test_file_patterns(test);
    let inputs =
        test.inputs.iter().flat_map(|name| [judged, evaluation].map(|it| it.inputs.get(name)));
    let inputs = Vec::from_iter(inputs.flatten());
    let is_test =
        |path: &str| patterns.matches(path) || inputs.iter().any(|it| it.source.holds_file(path));
    released.files.retain(|file| !is_test(file.path.as_str()));
    released.links.retain(|link| !is_test(link.path.as_str()));
    current.retain_files(is_test);

    parts.extend([released, current]);
    store.merge_listings(project, &parts).map_err(|error| failure(error_chain(&*error)))
}

/// Returns the files of the `new` input under the path of the `old` one. `None` unless the input has
/// moved within the snapshot: while both paths exist, the candidate may read either.
fn at_old_path(current: &TreeListing, [old, new]: [&Source; 2]) -> Option<TreeListing> {
    let (Source::File(old_path), Source::File(new_path)) = (old, new) else { return None };
    if has_files_of(current, old) || new.holds_file(old_path) {
        return None;
    }

    let mut moved = current.clone();
    moved.retain_files(|path| new.holds_file(path));
    moved.dirs.clear();
    for file in &mut moved.files {
        let rest = file.path.as_str().strip_prefix(new_path)?;
        file.path = RelPath::parse(&format!("{old_path}{rest}")).ok()?;
    }
    (!moved.files.is_empty() && moved.links.is_empty()).then_some(moved)
}

fn has_files_of(snapshot: &TreeListing, input: &Source) -> bool {
    let files = snapshot.files.iter().map(|file| &file.path);
    let mut paths = files.chain(snapshot.links.iter().map(|link| &link.path));
    paths.any(|path| input.holds_file(path.as_str()))
}

#[cfg(test)]
mod tests {
    use runyard_blobs::files::{ScanLimits, scan_user_path};
    use runyard_leader::release::CodeSnapshots;

    use super::*;

    /// Returns what a release with the test input `old` finds at `data/ids`, if today's run has the
    /// input `new` and these `files`.
    fn read_old_path([old, new]: [&str; 2], files: &[&str]) -> Result<Option<String>, String> {
        let dir = tempfile::tempdir().expect("a folder");
        let store = BlobStore::open(dir.path()).expect("a store");
        let project = ProjectName::default_project();
        let roots = [(&["data/ids"][..], "released"), (files, "today")].map(|(files, text)| {
            let code = tempfile::tempdir().expect("a folder");
            for path in files.iter().map(|file| code.path().join(file)) {
                fs_err::create_dir_all(path.parent().expect("a parent")).expect("created");
                fs_err::write(path, text).expect("written");
            }
            let listing = scan_user_path(code.path(), ScanLimits::default()).expect("scanned");
            store.import(&project, &listing).expect("stored")
        });
        let stages = [old, new].map(|input| {
            let file = format!(
                "version: 3\nname: m\nstages:\n  eval:\n    run: x\n    test: {{ inputs: [data] }}\n    \
                 evaluates: {{ model: 'model://m@1' }}\n    inputs:\n      data: {input}\n"
            );
            runyard_pipeline::parse("f", &file).expect("parses").pipeline.stages.remove(0)
        });

        let test = stages[1].test.as_ref().expect("a test");
        let root = with_test_files(&store, &project, roots, stages.each_ref(), test)?;
        Ok(CodeSnapshots::reader(&store, &project, root)("data/ids"))
    }

    #[test]
    fn released_code_finds_moved_test_data_at_its_old_path() {
        for inputs in [
            ["file:data", "file:v2"],
            ["file:./data/", "file:v2"],
            ["file:data/ids", "file:v2/ids"],
        ] {
            let found = read_old_path(inputs, &["v2/ids", "v2/more/ids"]);
            assert_eq!(found, Ok(Some("today".into())), "{inputs:?}");
        }
    }

    #[test]
    fn released_code_never_finds_its_old_test_data() {
        assert!(read_old_path(["file:data", "file:v2"], &["data/ids", "v2/ids"]).is_err());
        assert!(read_old_path(["file:data", "dataset://d"], &["score.py"]).is_err());

        let in_place = ["{ from: 'file:data', at: data }", "{ from: 'dataset://d', at: data }"];
        assert_eq!(read_old_path(in_place, &["score.py"]), Ok(None));
    }
}
