//! Finds the entries that an output's `path` stands for, which is literal or a pattern.

use std::path::Path;

use runyard_blobs::RelPath;
use runyard_blobs::files::{ExcludeFilter, RootDir, resolve_link};
use runyard_pipeline::output_path::{self, OutputMatcher};
use runyard_proto::agent::{Input, OutputSpec};
use runyard_support::error_chain;

use super::file_walk::{ENTRIES_MAX, path_below, walk};
use super::input_plan::destination_of;

/// The files and directories of an output, by their paths in the working directory.
#[derive(Debug, Default)]
pub(super) struct OutputEntries {
    /// The directory that is the root of the output's tree.
    pub(super) base: RelPath,
    /// Sorted. None is inside another.
    pub(super) entries: Vec<RelPath>,
}

/// Returns whether `path` is to be read as a pattern, because nothing in `work` has that very name.
pub(super) fn is_pattern(work: &Path, path: &RelPath) -> bool {
    output_path::is_pattern(path.as_str())
        && RootDir::open(work)
            .is_ok_and(|root| root.stat(path).is_err() && resolve_link(&root, path, &[]).is_err())
}

/// Finds the entries of `output`. There are none if its path does not exist or nothing matches.
///
/// # Errors
/// Returns a reason for the user if the search is incomplete or the output's settings are invalid.
pub(super) fn find(
    work: &Path,
    output: &OutputSpec,
    inputs: &[Input],
) -> Result<OutputEntries, String> {
    let root = RootDir::open(work).map_err(|error| error_chain(&error))?;
    let path = RelPath::parse(&output.path).map_err(|error| error.to_string())?;
    if is_pattern(work, &path) {
        return find_matches(&root, &path, &output.exclude, inputs);
    }

    let Ok(resolved) = resolve_link(&root, &path, &[]) else { return Ok(OutputEntries::default()) };
    if root.open_dir(&resolved).is_ok() {
        return Ok(OutputEntries { base: resolved.clone(), entries: vec![resolved] });
    }

    // A single file keeps the name that the output gives it, even if that is a link.
    let (parent, name) = path.parent_and_name().unwrap_or_default();
    let base = resolve_link(&root, &parent, &[]).map_err(|error| error_chain(&error))?;
    let file = base.join(name).map_err(|error| error.to_string())?;
    Ok(OutputEntries { base, entries: vec![file] })
}

/// Says why the pattern of `output` has no entries.
pub(super) fn explain_lack_of_matches(
    work: &Path,
    output: &OutputSpec,
    inputs: &[Input],
) -> String {
    let path = &output.path;
    let unfiltered = OutputSpec { exclude: Vec::new(), ..output.clone() };
    if !output.exclude.is_empty()
        && find(work, &unfiltered, inputs).is_ok_and(|found| !found.entries.is_empty())
    {
        format!("its `exclude` patterns leave out everything that matches `{path}`")
    } else {
        format!("nothing in the stage's working directory matches `{path}`")
    }
}

fn find_matches(
    root: &RootDir,
    pattern: &RelPath,
    exclude: &[String],
    inputs: &[Input],
) -> Result<OutputEntries, String> {
    let pattern = pattern.as_str();
    let literal_dir = output_path::literal_dir(pattern);
    let written_base = RelPath::parse(literal_dir).map_err(|error| error.to_string())?;
    let Ok(base) = resolve_link(root, &written_base, &[]) else {
        return Ok(OutputEntries::default());
    };

    let below_base = pattern.get(literal_dir.len()..).unwrap_or_default().trim_start_matches('/');
    let matcher = OutputMatcher::new(below_base);
    let filter = ExcludeFilter::new(exclude).map_err(|error| error.to_string())?;
    let depth_max = (!below_base.contains("**")).then(|| below_base.split('/').count());
    let input_paths: Vec<RelPath> =
        inputs.iter().filter_map(|input| destination_of(input).ok()).collect();

    let mut entries = Vec::new();
    let gaps = walk(root, &base, ENTRIES_MAX, |found| {
        let name = path_below(&base, &found.path).unwrap_or_default();
        if input_paths.contains(&found.path) || filter.excludes(name, found.is_dir) {
            return false;
        }
        if matcher.covers(name) {
            entries.push(found.path.clone());
            return false;
        }
        depth_max.is_none_or(|depth_max| name.split('/').count() < depth_max)
    });

    if gaps.is_truncated {
        return Err(format!(
            "`{pattern}` needs a search of more than {ENTRIES_MAX} entries; begin it with a directory \
             that holds fewer"
        ));
    }
    let is_match = |path: &&String| {
        path.strip_prefix(base.as_str()).is_some_and(|name| matcher.covers(name.trim_matches('/')))
    };
    if let Some(path) = gaps.skipped.iter().find(is_match) {
        return Err(format!("the name of `{}` cannot be stored; rename it", path.escape_debug()));
    }
    entries.sort();
    Ok(OutputEntries { base, entries })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the base and the entries that `path` finds among some files.
    fn found(path: &str, exclude: &[&str]) -> (String, Vec<String>) {
        let work = tempfile::tempdir().expect("a folder");
        let files = "runs/a/best.pt runs/a/last.pt runs/b/best.pt inputs/base/best.pt v[1]/x v1/y";
        for file in files.split(' ').map(|file| work.path().join(file)) {
            fs_err::create_dir_all(file.parent().expect("a parent")).expect("made");
            fs_err::write(file, "x").expect("written");
        }
        fs_err::os::unix::fs::symlink("runs", work.path().join("link")).expect("linked");

        let exclude = exclude.iter().map(ToString::to_string).collect();
        let output = OutputSpec { path: path.into(), exclude, ..OutputSpec::default() };
        let input = Input { name: "base".into(), ..Input::default() };
        let OutputEntries { base, entries } = find(work.path(), &output, &[input]).expect("found");
        (base.to_string(), entries.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn pattern_finds_its_matches_below_its_literal_directory() {
        let best = vec!["runs/a/best.pt".to_owned(), "runs/b/best.pt".to_owned()];
        assert_eq!(found("./runs/*/best.pt", &[]), ("runs".into(), best.clone()));
        assert_eq!(found("link/*/best.pt", &[]), ("runs".into(), best.clone()));
        assert_eq!(found("**/best.pt", &[]), (".".into(), best), "an input is no match");
        assert_eq!(found("runs/*/", &["b/"]).1, ["runs/a"]);
        assert!(found("runs/*.pt", &[]).1.is_empty() && found("none/*", &[]).1.is_empty());
    }

    #[test]
    fn path_that_exists_literally_is_no_pattern() {
        assert_eq!(found("v[1]", &[]), ("v[1]".into(), vec!["v[1]".into()]));
        assert_eq!(found("v[12]", &[]), (".".into(), vec!["v1".into()]));
        assert_eq!(found("link/a/last.pt", &[]), ("runs/a".into(), vec!["runs/a/last.pt".into()]));
    }

    #[test]
    fn excluded_matches_are_told_from_none() {
        let work = tempfile::tempdir().expect("a folder");
        fs_err::write(work.path().join("x.pt"), "x").expect("written");
        let explain = |path: &str| {
            let exclude = vec!["*.pt".to_owned()];
            let output = OutputSpec { path: path.into(), exclude, ..OutputSpec::default() };
            explain_lack_of_matches(work.path(), &output, &[])
        };
        assert!(explain("*.pt").contains("`exclude`") && explain("*.bin").starts_with("nothing"));
    }
}
