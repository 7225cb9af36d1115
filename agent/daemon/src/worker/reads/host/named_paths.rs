//! Finds the host paths that a stage's command, variables and text files name.

use std::collections::{BTreeSet, VecDeque};
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use nix::libc::{O_NOATIME, O_NOFOLLOW, O_NONBLOCK};
use runyard_proto::agent::WorkerSpec;
use runyard_types::OpenedFiles;

/// The limits of the search through a working directory, which begins at its top.
const ENTRIES_MAX: usize = 20_000;
const FILES_MAX: usize = 1_000;
const FILE_BYTES_MAX: u64 = 256 << 10;
const TEXT_BYTES_MAX: usize = 8 << 20;

/// Returns the named paths, which start with `/` or `~` and need not exist. Without `opened`, every
/// file in `work` counts. Blocks.
pub(super) fn find(
    spec: &WorkerSpec,
    work: &Path,
    opened: Option<&OpenedFiles>,
) -> BTreeSet<PathBuf> {
    let words = [&spec.command].into_iter().chain(&spec.argv).chain(spec.env.values());
    let mut text = words.map(String::as_str).collect::<Vec<_>>().join("\n");

    let (mut links, mut entry_count, mut file_count) = (Vec::<PathBuf>::new(), 0, 0);
    let mut folders = VecDeque::from([work.to_owned()]);
    while let Some(folder) = folders.pop_front().filter(|_| entry_count < ENTRIES_MAX) {
        for entry in std::fs::read_dir(folder).into_iter().flatten().flatten().take(ENTRIES_MAX) {
            entry_count += 1;
            let (Ok(kind), path) = (entry.file_type(), entry.path()) else { continue };
            let name = path.strip_prefix(work).unwrap_or(&path).to_string_lossy().into_owned();
            if kind.is_dir() {
                folders.push_back(path);
            } else if kind.is_symlink() {
                links.push(path);
            } else if kind.is_file()
                && opened.is_none_or(|it| it.contains(&name))
                && file_count < FILES_MAX
                && text.len() < TEXT_BYTES_MAX
            {
                file_count += 1;
                text.push('\n');
                text.extend(read_text(&path));
            }
        }
    }

    links.truncate(FILES_MAX);
    links.retain(|link| link.file_name().is_some_and(|it| text.contains(&*it.to_string_lossy())));
    let targets = links.iter().filter_map(|link| link.read_link().ok());
    targets.filter(|target| target.is_absolute()).chain(paths_in(&text)).collect()
}

/// Returns the start of a file, unless that is binary.
fn read_text(path: &Path) -> Option<String> {
    // A new access time of a shared input would count as a read from outside the stage.
    let flags = O_NOATIME | O_NOFOLLOW | O_NONBLOCK;
    let file = std::fs::OpenOptions::new().read(true).custom_flags(flags).open(path).ok()?;
    let mut bytes = Vec::new();
    file.take(FILE_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    (!bytes.contains(&0)).then(|| String::from_utf8_lossy(&bytes).into_owned())
}

/// Returns the paths in `text`, outside comments. Of a pattern or a template, that is the folder before
/// its first variable part.
fn paths_in(text: &str) -> BTreeSet<PathBuf> {
    let lines = text.lines().filter(|line| !line.trim_start().starts_with('#'));
    let code = Vec::from_iter(lines.filter_map(|line| line.split(" # ").next())).join("\n");
    let text = code.replace("${HOME}/", "~/").replace("$HOME/", "~/").replace("$HOME\"/", "~/");
    let quoted = text.split(['"', '\'', '\n']);
    let words = text.split(|it: char| it.is_whitespace() || "\"'`=,:;()[]<>|&".contains(it));

    // Two slashes begin a URL's host or a comment.
    let is_path = |word: &&str| {
        word.starts_with("~/")
            || word.starts_with("///")
            || (word.starts_with('/') && !word.starts_with("//"))
    };
    let fixed_part = |word: &str| {
        let end = match word.find(['*', '?', '{', '$', '%']) {
            Some(variable) => word[..variable].rfind('/')?,
            None => word.len(),
        };
        (end > 1).then(|| Path::new(&word[..end]).components().collect::<PathBuf>())
    };
    let is_whole =
        |word: &&str| !is_continued(&text[..word.as_ptr().addr() - text.as_ptr().addr()]);
    quoted.chain(words).filter(is_path).filter(is_whole).filter_map(fixed_part).collect()
}

/// Returns whether what follows `text` is the end of a longer path, as in `root + "/data"`,
/// `"$ROOT"/data` or `$(pwd)/data`.
fn is_continued(text: &str) -> bool {
    let Some(unquoted) = text.strip_suffix(['"', '\'']) else { return text.ends_with(')') };
    let is_in_name = |it: char| it.is_alphanumeric() || "_{}".contains(it);
    unquoted.trim_end_matches(' ').ends_with('+')
        || unquoted.trim_end_matches(is_in_name).ends_with('$')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_ends_of_longer_paths_name_nothing() {
        let text = "# see /scratch\nx = f'/nas/a' # or /mnt\nroot + '/data'\n\
            ls \"$PWD\"/src $(pwd)/opt \"$HOME\"/b";
        assert_eq!(paths_in(text), BTreeSet::from(["/nas/a", "~/b"].map(PathBuf::from)));
    }

    #[test]
    fn paths_come_from_command_variables_opened_files_and_named_links() {
        let work = tempfile::tempdir().expect("a folder");
        let script = "a = 1 / 2\nopen('/nas/my set.csv')\nf'/nas/days/{day}.csv'\nget('https://nas/x')\nlisting('raw')\n";
        fs_err::write(work.path().join("train.py"), script).expect("written");
        fs_err::write(work.path().join("README.md"), "/nas/unopened").expect("written");
        for (link, target) in [("raw", "/nas/linked"), ("unused", "/nas/other")] {
            std::os::unix::fs::symlink(target, work.path().join(link)).expect("linked");
        }
        let spec = WorkerSpec {
            command: "python train.py --images=$HOME/images/*.jpg".into(),
            env: [("DB".into(), "sqlite:////nas/shop.db".into())].into(),
            ..WorkerSpec::default()
        };

        let found = find(&spec, work.path(), Some(&OpenedFiles(["train.py".to_owned()].into())));
        for path in ["/nas/my set.csv", "/nas/days", "/nas/linked", "/nas/shop.db", "~/images"] {
            assert!(found.contains(Path::new(path)), "{path}: {found:?}");
        }
        for path in ["/", "/nas/x", "/nas/unopened", "/nas/other"] {
            assert!(!found.contains(Path::new(path)), "{path}: {found:?}");
        }
    }
}
