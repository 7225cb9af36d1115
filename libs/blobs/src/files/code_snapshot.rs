//! Lists the files of a code snapshot: what git tracks or does not ignore, without what
//! `.runyardignore` names and without untracked credentials.

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use nix::sys::stat::SFlag;

use super::code_names::DirectoryNames;
use super::dir_entry::{file_kind, non_regular_file_kind, parse_name};
use super::ignore_rules::{CodeSource, IgnoreRules};
use super::{FileError, FileListing, GitIgnoredPaths, RootDir, ScanLimits, ScannedFile, links};
use crate::tree::RelPath;

/// Names that are always excluded from a snapshot, regardless of ignore rules.
const ALWAYS_IGNORED: [&str; 2] = [".git", ".runyard"];

/// Lists the code in `dir`, omitting empty directories.
///
/// Ignore rules in parent directories apply only up to the root of a git work tree. If git cannot
/// list the tracked files, all count as untracked, and [`FileListing::git_errors`] says why.
///
/// A symlink to something in the snapshot becomes a copy of its target. Other symlinks and special
/// files are omitted and reported in [`FileListing::skipped`].
pub fn scan_code(dir: &Path, limits: ScanLimits) -> Result<FileListing, FileError> {
    let is_mac = cfg!(target_os = "macos");
    scan(dir, limits, if is_mac { CodeSource::MacWorkTree } else { CodeSource::WorkTree })
}

/// Lists the code in a directory of a fresh checkout, as [`scan_code`] would in a clone. Every file
/// there is tracked, so git is not run.
pub fn scan_checkout(dir: &Path, limits: ScanLimits) -> Result<FileListing, FileError> {
    scan(dir, limits, CodeSource::Commit)
}

/// Returns a function that says whether [`scan_checkout`] takes an entry of the canonical path `dir`,
/// given its name and whether it is a directory. Only the ignore files in and above `dir` are read.
pub fn checkout_filter(dir: &Path) -> Result<impl Fn(&Path, bool) -> bool, FileError> {
    let mut rules = IgnoreRules::inherited_by(dir, CodeSource::Commit, &mut Vec::new())?;
    rules.enter(dir, &mut Vec::new())?;
    Ok(move |name: &Path, is_dir: bool| {
        let path = dir.join(name);
        if is_dir { rules.for_subdirectory(&path).is_some() } else { rules.includes_file(&path) }
    })
}

fn scan(dir: &Path, limits: ScanLimits, source: CodeSource) -> Result<FileListing, FileError> {
    let mut listing = FileListing::new(RootDir::open(dir)?);
    let list_error =
        |path: &Path, source| FileError::Io { operation: "list", path: path.into(), source };
    let root = dir.canonicalize().map_err(|error| list_error(dir, error))?;
    let relative = |path: &Path| rel_path(path.strip_prefix(&root).unwrap_or(path).as_os_str());

    listing.git_ignored = GitIgnoredPaths::new(&root);
    let mut bytes = 0_u64;
    let mut found_links = Vec::new();
    let mut pending_dirs =
        vec![(root.clone(), IgnoreRules::inherited_by(&root, source, &mut listing.git_errors)?)];
    while let Some((folder, mut rules)) = pending_dirs.pop() {
        let entries = std::fs::read_dir(&folder).and_then(Iterator::collect);
        let entries: Vec<std::fs::DirEntry> =
            entries.map_err(|error| list_error(&folder, error))?;
        if entries.is_empty() && folder != root && rules.is_submodule(&folder) {
            listing.missing_submodules.push(relative(&folder)?);
        }

        rules.enter(&folder, &mut listing.git_errors)?;
        let paths = entry_paths(&folder, &entries, &rules, source, &root)?;
        for (entry, full_path) in entries.iter().zip(paths) {
            if ALWAYS_IGNORED.iter().any(|ignored| entry.file_name() == *ignored) {
                continue;
            }
            let is_dir = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_dir && let Some(inner_rules) = rules.for_subdirectory(&full_path) {
                pending_dirs.push((full_path, inner_rules));
                continue;
            }
            // A symlink has no content of its own: the rules for its target decide.
            if rules.withholds_as_credentials(&full_path)
                && entry.file_type().is_ok_and(|kind| kind.is_file())
            {
                listing.withheld_credentials.extend(relative(&full_path).ok());
                continue;
            }
            if is_dir || !rules.includes_file(&full_path) {
                if !rules.is_named_by_runyardignore(&full_path, is_dir) {
                    listing.git_ignored.add(&full_path, is_dir, rules.included_folder());
                }
                continue;
            }

            let path = relative(&full_path)?;
            let stat = match listing.root.stat(&path) {
                Ok(stat) => stat,
                // An editor's temporary file may have been deleted since it was listed.
                Err(FileError::Missing(..)) => continue,
                Err(error) => return Err(error),
            };
            if file_kind(&stat) == SFlag::S_IFLNK {
                found_links.push(path);
                continue;
            }
            if let Some(reason) = non_regular_file_kind(&stat) {
                listing.skip(&path, reason);
                continue;
            }

            bytes = bytes.saturating_add(u64::try_from(stat.st_size).unwrap_or(0));
            if bytes > limits.bytes {
                let (path, limit) = (dir.to_owned(), limits.bytes);
                return Err(FileError::TooLarge { path, unit: "bytes of code", limit });
            }
            let mut file = ScannedFile::new(path, &stat);
            file.executable = rules.is_executable(&full_path).unwrap_or(file.executable);
            listing.files.push(file);
            let extra_entries = 0;
            listing.check_entry_limit(&limits, extra_entries)?;
        }
    }

    listing.files.sort_by(|a, b| a.path.cmp(&b.path));
    listing.missing_submodules.sort();
    listing.withheld_credentials.sort();
    links::resolve(&mut listing, dir, &found_links, &limits)?;
    listing.skipped.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(listing)
}

/// Returns the path of each entry of `folder`, spelled as in a clone on Linux. Fails if the disk has
/// one entry for two tracked names, because the snapshot would lack one of them.
fn entry_paths(
    folder: &Path,
    entries: &[std::fs::DirEntry],
    rules: &IgnoreRules,
    source: CodeSource,
    root: &Path,
) -> Result<Vec<PathBuf>, FileError> {
    let listed: Vec<_> = entries.iter().map(std::fs::DirEntry::file_name).collect();
    let exists = |name: &str| folder.join(name).symlink_metadata().is_ok();
    let listed_names = listed.iter().filter_map(|name| name.to_str()).collect();
    let names = DirectoryNames::new(listed_names, rules.tracked_names(folder), &exists);

    let is_included = |path: &PathBuf| {
        if path.is_dir() {
            rules.for_subdirectory(path).is_some()
        } else {
            rules.includes_file(path)
        }
    };
    for (first, second) in names.merged_pairs() {
        let pair = [folder.join(first), folder.join(second)];
        if pair.iter().any(is_included) {
            let [first, second] = pair
                .each_ref()
                .map(|path| path.strip_prefix(root).unwrap_or(path).to_string_lossy());
            return Err(FileError::name_clash(&first, &second));
        }
    }

    let path_of = |name: &OsString| {
        let text = name.to_str().filter(|_| source == CodeSource::MacWorkTree);
        let spelling = text.and_then(|text| names.name_in_clone(text));
        spelling.map_or_else(|| folder.join(name), |spelling| folder.join(spelling))
    };
    Ok(listed.iter().map(path_of).collect())
}

fn rel_path(path: &OsStr) -> Result<RelPath, FileError> {
    let mut joined = RelPath::default();
    for name in path.as_bytes().split(|&byte| byte == b'/') {
        joined = joined.join(&parse_name(&joined, name)?)?;
    }
    Ok(joined)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(dir: &Path) -> Vec<String> {
        let listing = scan_code(dir, ScanLimits::default()).expect("lists");
        listing.files.iter().map(|file| file.path.to_string()).collect()
    }

    fn write(dir: &Path, files: &[(&str, &str)]) {
        for (name, text) in files {
            let path = dir.join(name);
            fs_err::create_dir_all(path.parent().expect("a parent")).expect("creates");
            fs_err::write(path, text).expect("writes");
        }
    }

    #[test]
    fn gitignore_and_runyardignore_apply_outside_git_repository() {
        let dir = tempfile::tempdir().expect("a directory");
        write(
            dir.path(),
            &[
                (".gitignore", "data/\n*.pyc\n/top\n"),
                (".runyardignore", "notes.md\n!data/keep.csv\n!data/\ndata/*\n!data/keep.csv\n"),
                ("train.py", ""),
                ("top", ""),
                ("sub/top", ""),
                ("sub/.gitignore", "inner\n"),
                ("sub/inner", ""),
                ("sub/x.pyc", ""),
                ("notes.md", ""),
                ("data/big.csv", ""),
                ("data/keep.csv", ""),
                (".hidden", ""),
                (".git/config", ""),
                (".runyard/cache", ""),
            ],
        );
        let expected = [
            ".gitignore",
            ".hidden",
            ".runyardignore",
            "data/keep.csv",
            "sub/.gitignore",
            "sub/top",
            "train.py",
        ];
        assert_eq!(code(dir.path()), expected);
    }

    #[test]
    fn parent_ignore_files_apply_only_inside_git_repository() {
        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path(), &[(".gitignore", "*.log\n"), ("project/a.log", ""), ("project/b", "")]);
        assert_eq!(code(&dir.path().join("project")), ["a.log", "b"]);
        fs_err::create_dir(dir.path().join(".git")).expect("creates");
        assert_eq!(code(&dir.path().join("project")), ["b"]);
    }

    fn git(dir: &Path, arguments: &[&str]) {
        let mut git = std::process::Command::new("git");
        git.arg("-C").arg(dir).args(["-c", "user.name=a", "-c", "user.email=a@example.org"]);
        let output = git.args(["-c", "commit.gpgsign=false"]).args(arguments).output();
        let output = output.expect("git is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Makes `dir` a repository that tracks all the files that it has now.
    fn commit_all(dir: &Path) {
        git(dir, &["init", "-q"]);
        git(dir, &["add", "-f", "."]);
        git(dir, &["commit", "-qm", "all"]);
    }

    #[test]
    fn tracked_files_are_included_unless_runyardignore_names_them() {
        let dir = tempfile::tempdir().expect("a directory");
        write(
            dir.path(),
            &[
                (".gitignore", "*.json\ndata/\n"),
                (".runyardignore", "/ml/data/big/\nsecret.json\n"),
                ("ml/ds_config.json", ""),
                ("ml/secret.json", ""),
                ("ml/data/__init__.py", ""),
                ("ml/data/big/rows", ""),
            ],
        );
        commit_all(dir.path());
        write(dir.path(), &[(".git/info/exclude", "mine\n"), ("ml/mine", ""), ("ml/new.py", "")]);
        write(dir.path(), &[("ml/new.json", ""), ("ml/data/new.py", ""), ("ml/data-2/x.json", "")]);
        assert_eq!(code(&dir.path().join("ml")), ["data/__init__.py", "ds_config.json", "new.py"]);
        assert_eq!(
            code(dir.path())[2..],
            ["ml/data/__init__.py", "ml/ds_config.json", "ml/new.py"]
        );
    }

    #[test]
    fn git_rules_stop_at_repositories_and_missing_submodules_are_reported() {
        let home = tempfile::tempdir().expect("a directory");
        let (top, sub) = (home.path().join("top"), home.path().join("top/vendor"));
        write(home.path(), &[(".gitignore", "*\n"), (".runyardignore", "*\n")]);
        write(&sub, &[(".gitignore", "*.tmp\n"), ("data/loader.py", ""), ("docs/a", "")]);
        commit_all(&sub);
        write(&top, &[(".gitignore", "data/\nvendor\n"), (".runyardignore", "docs/\n")]);
        commit_all(&top);
        write(&top, &[("new.py", ""), ("vendor/data/new.py", ""), ("vendor/junk.tmp", "")]);
        let expected =
            ["new.py", "vendor/.gitignore", "vendor/data/loader.py", "vendor/data/new.py"];
        assert_eq!(code(&top)[2..], expected);

        fs_err::remove_dir_all(&sub).expect("removes");
        fs_err::create_dir(&sub).expect("creates");
        fs_err::create_dir(top.join("empty")).expect("creates");
        let listing = scan_code(&top, ScanLimits::default()).expect("lists");
        assert_eq!(listing.missing_submodules, [RelPath::parse("vendor").expect("a path")]);
        assert_eq!(listing.git_errors, [""; 0]);
    }

    #[test]
    fn excludes_file_of_git_applies_to_untracked_files_and_yields_to_gitignore() {
        let home = tempfile::tempdir().expect("a directory");
        let dir = home.path().join("top");
        write(home.path(), &[("ignore", "*.mine\n")]);
        write(&dir, &[(".gitignore", "!kept.mine\n"), ("ml/tracked.mine", "")]);
        commit_all(&dir);
        git(&dir, &["config", "core.excludesFile", "../ignore"]);
        git(&dir, &["worktree", "add", "-q", "../linked"]);
        for tree in [dir, home.path().join("linked")] {
            write(&tree, &[("ml/kept.mine", ""), ("ml/notes.mine", "")]);
            assert_eq!(code(&tree.join("ml")), ["kept.mine", "tracked.mine"]);
        }
    }

    #[test]
    fn untracked_credentials_are_withheld_unless_a_pattern_names_them() {
        let dir = tempfile::tempdir().expect("a directory");
        let withheld = || {
            let listing = scan_code(dir.path(), ScanLimits::default()).expect("lists");
            Vec::from_iter(listing.withheld_credentials.iter().map(ToString::to_string))
        };
        write(dir.path(), &[("ca.pem", "")]);
        assert_eq!(withheld(), ["ca.pem"], "nothing is tracked outside a repository");

        commit_all(dir.path());
        write(dir.path(), &[(".runyardignore", "!/data/\n!/data/**\n!*.key\n!/token\n.envrc\n")]);
        for name in [".env", ".envrc", "token", "data/a.key", "data/kaggle.json"] {
            write(dir.path(), &[(name, "")]);
        }
        let key = format!("-----BEGIN PRIVATE KEY-----{}", " ".repeat(2300));
        write(dir.path(), &[("shop-4f3a.json", &key)]);
        assert_eq!(withheld(), [".env", "data/kaggle.json", "shop-4f3a.json"]);
        assert_eq!(code(dir.path()), [".runyardignore", "ca.pem", "data/a.key", "token"]);
        let commit = scan_checkout(dir.path(), ScanLimits::default()).expect("lists");
        assert!(commit.withheld_credentials.is_empty());
    }

    #[test]
    fn work_tree_on_macos_is_listed_like_its_clone_on_linux() {
        use std::os::unix::fs::PermissionsExt as _;

        let dir = tempfile::tempdir().expect("a directory");
        let set_mode = |name: &str, mode| {
            let permissions = std::fs::Permissions::from_mode(mode);
            fs_err::set_permissions(dir.path().join(name), permissions).expect("sets");
        };
        let files = |source| {
            let listing = scan(dir.path(), ScanLimits::default(), source).expect("lists");
            Vec::from_iter(listing.files.into_iter().map(|file| (file.path, file.executable)))
        };
        write(dir.path(), &[("run.sh", ""), ("src/a.py", ""), ("src/._committed", "")]);
        set_mode("run.sh", 0o755);
        commit_all(dir.path());
        let clone = files(CodeSource::WorkTree);

        write(dir.path(), &[(".DS_Store", ""), ("src/.DS_Store", ""), ("src/._a.py", "")]);
        assert_eq!(files(CodeSource::MacWorkTree), clone);
        set_mode("run.sh", 0o644);
        set_mode("src/a.py", 0o755);
        assert_ne!(files(CodeSource::MacWorkTree), clone, "a changed mode is a change");
        git(dir.path(), &["config", "core.fileMode", "false"]);
        assert_eq!(files(CodeSource::MacWorkTree), clone);

        // Linux takes the files as they are.
        let on_linux = files(CodeSource::WorkTree);
        assert_eq!(on_linux.len(), clone.len() + 3);
        assert!(on_linux.contains(&(RelPath::parse("src/a.py").expect("a path"), true)));
    }

    #[test]
    fn git_refusal_is_reported_in_its_own_words() {
        let dir = tempfile::tempdir().expect("a directory");
        write(dir.path(), &[("a.py", "")]);
        commit_all(dir.path());
        write(dir.path(), &[(".git/config", "[core]\nrepositoryformatversion = 99\n")]);
        let listing = scan_code(dir.path(), ScanLimits::default()).expect("lists");
        assert_eq!(listing.files.len(), 1);
        assert!(listing.git_errors.concat().contains("99"), "{:?}", listing.git_errors);
    }
}
