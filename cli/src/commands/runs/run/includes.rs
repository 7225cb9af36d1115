//! Adds ignored files and credentials to the code snapshot, through `.runyardignore`.

use std::path::{Path, PathBuf};

use runyard_blobs::RelPath;
use runyard_blobs::files::{ScanLimits, escape_pattern, scan_code};
use runyard_client::{CommandContext, files};
use runyard_errors::{CliError, Result};
use runyard_init::IGNORE_FILE_NAME;
use runyard_output::escape_controls;

/// Precedes each line that [`set_replaced_by_dataset`] adds.
const DATASET_COMMENT: &str = "# A dataset replaces this:\n";

/// The `--include` flag of the verbs that make a code snapshot.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct IncludeArgs {
    /// Upload this file or folder with the code although git ignores it, or this file although it looks
    /// like credentials, and add it to .runyardignore for later runs; repeatable
    #[arg(long, value_name = "PATH")]
    include: Vec<String>,
}

impl IncludeArgs {
    /// Calls [`include_in_snapshot`] for each path.
    pub(crate) fn apply(&self, env: &CommandContext, root: &Path) -> Result<()> {
        self.include.iter().try_for_each(|path| include_in_snapshot(env, root, path))
    }
}

/// Takes `path` out of the snapshot of `root`, or undoes that for the paths in and above it.
///
/// # Errors
/// Fails if the rules cannot be read or written.
pub(crate) fn set_replaced_by_dataset(root: &Path, path: &str, is_replaced: bool) -> Result<()> {
    let file = rules_file(root);
    let rules = if file.exists() { files::read_text(&file)? } else { return Ok(()) };
    let pattern = format!("/{}", escape_pattern(Path::new(path.trim_start_matches("./"))));
    let overlaps =
        |line: &str| Path::new(line).starts_with(&pattern) || Path::new(&pattern).starts_with(line);

    let mut parts = rules.split(DATASET_COMMENT);
    let mut text = parts.next().unwrap_or_default().to_owned();
    text.extend(parts.map(|part| match part.split_once('\n') {
        Some((line, rest)) if overlaps(line) => rest.to_owned(),
        _ => format!("{DATASET_COMMENT}{part}"),
    }));
    if is_replaced {
        text = format!("{}\n{DATASET_COMMENT}{pattern}\n", text.trim_end());
    }
    if text != rules {
        files::write_file_atomically(&file, &text, 0o644)?;
    }
    Ok(())
}

fn rules_file(root: &Path) -> PathBuf {
    let file = root.join(IGNORE_FILE_NAME);
    fs_err::canonicalize(&file).unwrap_or(file)
}

/// Makes the snapshot of `root` include the file or the whole folder at `path`, and says how.
///
/// # Errors
/// Fails if `path` is not in `root`, is a symlink that the snapshot leaves out, or the rules cannot be written.
pub(crate) fn include_in_snapshot(env: &CommandContext, root: &Path, path: &str) -> Result<()> {
    set_replaced_by_dataset(root, path, false)?;
    let file = rules_file(root);
    let rules = if file.exists() { files::read_text(&file)? + "\n" } else { String::new() };
    let lines = missing_lines(root, path, &rules)?;
    if lines.is_empty() {
        return Ok(());
    }

    let rules = format!("{}\n{}\n", rules.trim_end(), lines.join("\n"));
    files::write_file_atomically(&file, rules.trim_start_matches('\n'), 0o644)?;
    env.printer.note(&escape_controls(&format!(
        "  added `{}` to {IGNORE_FILE_NAME}; the project's viewers can download it, and a triggered run has only what is committed",
        lines.join("`, `")
    )));
    Ok(())
}

fn missing_lines(root: &Path, path: &str, rules: &str) -> Result<Vec<String>> {
    let refusal = |problem: &str, remedy: &str| {
        CliError::usage(escape_controls(&format!("`{path}` {problem}"))).help(remedy.to_owned())
    };
    let inner =
        RelPath::parse(path).ok().filter(|it| !it.is_empty() && root.join(it.as_str()).exists());
    let inner = inner.ok_or_else(|| {
        refusal(
            "is not in the code's directory",
            "name it relative to the pipeline file, if there is one",
        )
    })?;
    let absolute = root.join(inner.as_str());
    let [target, home] = [&absolute, root].map(|it| fs_err::canonicalize(it).unwrap_or_default());
    if !target.starts_with(home) {
        let remedy = "pass it with `--input data=file:PATH` instead, and read `inputs/data`";
        return Err(refusal("is a symlink to another directory", remedy));
    }

    let Ok(code) = scan_code(root, ScanLimits::default()) else { return Ok(Vec::new()) };
    if code.files.iter().any(|file| file.path == inner) {
        return Ok(Vec::new());
    }
    let pattern = escape_pattern(Path::new(inner.as_str()));
    if code.withheld_credentials.contains(&inner) {
        // Even if `rules` has this line: a later pattern for its folder overrides that one.
        return Ok(vec![format!("!/{pattern}")]);
    }

    // A folder above it that git ignores must be entered, but its other entries stay out.
    let parents = inner.as_str().match_indices('/').map(|(end, _)| &inner.as_str()[..end]);
    let seen = || code.files.iter().map(|file| &file.path).chain(&code.withheld_credentials);
    let ignored =
        parents.filter(|parent| !seen().any(|it| Path::new(it.as_str()).starts_with(parent)));
    let ignored = ignored.map(|parent| escape_pattern(Path::new(parent)));
    let mut lines: Vec<_> =
        ignored.flat_map(|it| [format!("!/{it}/"), format!("/{it}/*")]).collect();

    if absolute.is_dir() {
        lines.extend([format!("!/{pattern}/"), format!("!/{pattern}/**")]);
    } else {
        lines.push(format!("!/{pattern}"));
    }
    lines.retain(|line| !rules.lines().any(|known| known == line));
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dataset_takes_its_path_out_of_the_snapshot_until_it_is_included_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let (file, rules) = (rules_file(dir.path()), "!/data/\n!/data/**\n");
        fs_err::write(&file, rules).expect("is written");
        let set = |path: &str, is_replaced: bool| {
            set_replaced_by_dataset(dir.path(), path, is_replaced).expect("is written");
            fs_err::read_to_string(&file).expect("is read")
        };
        let replaced = format!("{rules}{DATASET_COMMENT}/data/val\n");
        assert_eq!(set("data/val", true), replaced);
        assert_eq!(set("other", false), replaced);
        assert_eq!(set("./data/", false), rules);
    }

    #[test]
    fn including_a_file_keeps_its_neighbours_in_the_snapshot() {
        let dir = tempfile::tempdir().expect("a directory");
        fs_err::create_dir(dir.path().join("conf")).expect("is created");
        for name in [".gitignore", "conf/a.yaml", "conf/local.yaml", "conf/secrets.yaml"] {
            fs_err::write(dir.path().join(name), "local.yaml\n").expect("is written");
        }
        for path in ["conf/local.yaml", "conf/secrets.yaml"] {
            assert_eq!(missing_lines(dir.path(), path, "").expect("exists"), [format!("!/{path}")]);
        }
    }

    #[test]
    fn lines_include_the_path_and_nothing_beside_it() {
        for (path, expected) in [
            ("./data/", "data/raw/c.jpg data/v[1]/a.jpg data/v[1]/x/b.jpg"),
            ("data/v[1]", "data/v[1]/a.jpg data/v[1]/x/b.jpg"),
            ("data/v[1]/a.jpg", "data/v[1]/a.jpg"),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            for name in [
                "data/v[1]/a.jpg",
                "data/v[1]/x/b.jpg",
                "data/raw/c.jpg",
                ".git/HEAD",
                ".gitignore",
            ] {
                let file = dir.path().join(name);
                fs_err::create_dir_all(file.parent().expect("has one")).expect("is created");
                fs_err::write(file, "data/\n*.jpg\n").expect("is written");
            }
            let lines = missing_lines(dir.path(), path, "").expect("exists");
            fs_err::write(dir.path().join(IGNORE_FILE_NAME), lines.join("\n")).expect("is written");

            let code = scan_code(dir.path(), ScanLimits::default()).expect("is listed");
            let mut found: Vec<_> = code
                .files
                .iter()
                .map(|it| it.path.as_str())
                .filter(|it| it.ends_with("jpg"))
                .collect();
            found.sort_unstable();
            assert_eq!(found.join(" "), expected, "{lines:?}");
            assert!(
                missing_lines(dir.path(), "../x", "").is_err()
                    && missing_lines(dir.path(), "gone", "").is_err()
            );
        }
    }
}
