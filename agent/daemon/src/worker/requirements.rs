//! Resolves the requirements of a stage's Python environment: the requirements file that its code
//! names, plus everything that file includes.
//!
//! An environment is built independently of any code snapshot and shared by all stages with the
//! same requirements. Included files are therefore merged into one list, and a project in the
//! snapshot itself (`-e .`) is not installed. Only its dependencies are, and the stage finds its
//! packages through `PYTHONPATH`, which is essentially what an editable install does.

use std::collections::BTreeSet;
use std::path::Path;

use super::pyproject::Project;
use super::stage_files;

/// Maximum total size in bytes of a stage's requirements files.
const LISTS_BYTES_MAX: u64 = 16 << 20;

/// The packages to install, and the additional directories to import from.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Requirements {
    /// The merged requirements, in pip's format.
    pub(super) list: String,
    /// Version constraints on the installed packages, as for pip's `--constraint`.
    pub(super) constraints: String,
    /// Directories that contain packages, relative to the snapshot. `.` is its root.
    pub(super) sources: Vec<String>,
}

/// Reads the requirements file or `pyproject.toml` at `path` in the snapshot `work`. An error is a
/// message that names the file.
pub(super) fn read(work: &Path, path: &str) -> Result<Requirements, String> {
    let mut reader = RequirementsReader::new(work);
    match path.rsplit('/').next() {
        Some("pyproject.toml") => reader.project(folder_of(path), &[])?,
        _ => reader.file(path, RequirementsKind::Requirements)?,
    }
    Ok(reader.found)
}

/// Parses requirements that were sent inline with the stage. Included files are read from the
/// snapshot.
pub(super) fn of_text(work: &Path, text: &str) -> Result<Requirements, String> {
    let mut reader = RequirementsReader::new(work);
    reader.lines(text, ".", RequirementsKind::Requirements)?;
    Ok(reader.found)
}

/// Parses requirements that were exported from the lock file at `path`.
pub(super) fn parse_lock_export(
    work: &Path,
    path: &str,
    text: &str,
) -> Result<Requirements, String> {
    let base = folder_of(path);
    let mut reader = RequirementsReader { base, is_locked: true, ..RequirementsReader::new(work) };
    reader.lines(text, base, RequirementsKind::Requirements)?;
    Ok(reader.found)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RequirementsKind {
    Requirements,
    Constraints,
}

struct RequirementsReader<'a> {
    work: &'a Path,
    found: Requirements,
    /// The files already read, since includes may form cycles.
    seen: BTreeSet<(RequirementsKind, String)>,
    bytes_left: u64,
    /// The directory that project paths are relative to.
    base: &'a str,
    /// Whether the list comes from a lock file, and so already pins every dependency of its
    /// projects.
    is_locked: bool,
}

impl<'a> RequirementsReader<'a> {
    fn new(work: &'a Path) -> Self {
        let (found, seen) = (Requirements::default(), BTreeSet::new());
        Self { work, found, seen, bytes_left: LISTS_BYTES_MAX, base: ".", is_locked: false }
    }

    fn file(&mut self, path: &str, kind: RequirementsKind) -> Result<(), String> {
        if !self.seen.insert((kind, path.to_owned())) {
            return Ok(());
        }
        let text = self.text(path)?;
        self.lines(&text, folder_of(path), kind)
    }

    fn text(&mut self, path: &str) -> Result<String, String> {
        let bytes = stage_files::read(self.work, path, self.bytes_left)
            .map_err(|why| format!("`{path}`: {why}"))?;
        self.bytes_left -= bytes.len() as u64;
        String::from_utf8(bytes).map_err(|_| format!("`{path}` is not UTF-8"))
    }

    /// Parses a requirements file located in `folder`. Includes are relative to that directory.
    /// Project paths are relative to the snapshot, just as pip resolves them against its working
    /// directory.
    fn lines(&mut self, text: &str, folder: &str, kind: RequirementsKind) -> Result<(), String> {
        for line in logical_lines(text) {
            let included = option(&line, "-r", "--requirement").map(|file| (file, kind));
            let included = included.or_else(|| {
                option(&line, "-c", "--constraint")
                    .map(|file| (file, RequirementsKind::Constraints))
            });
            if let Some((file, kind)) = included.filter(|(file, _)| !file.contains("://")) {
                self.file(&within(folder, file)?, kind)?;
                continue;
            }
            if let Some(place) = option(&line, "-f", "--find-links")
                && !place.contains("://")
                && !place.starts_with('/')
            {
                return Err(format!(
                    "`{line}`: cannot install package files from the code snapshot; publish them to an index"
                ));
            }
            let editable = option(&line, "-e", "--editable");
            let wanted = editable.unwrap_or(&line);
            match local(wanted, editable.is_some()) {
                Some((place, extras)) => self.project(&within(self.base, place)?, &extras)?,
                // Drop `-e`: an editable checkout of a remote repository would be placed inside the
                // environment.
                None => self.push(wanted, kind),
            }
        }
        Ok(())
    }

    fn push(&mut self, line: &str, kind: RequirementsKind) {
        let to = match kind {
            RequirementsKind::Requirements => &mut self.found.list,
            RequirementsKind::Constraints => &mut self.found.constraints,
        };
        to.push_str(line);
        to.push('\n');
    }

    /// Adds a project from the snapshot: its dependencies, and its package directory to `sources`.
    fn project(&mut self, folder: &str, extras: &[&str]) -> Result<(), String> {
        if !self.is_locked {
            self.dependencies(folder, extras)?;
        }
        let source = within(folder, "src")?;
        let source = if self.work.join(&source).is_dir() { source } else { within(folder, ".")? };
        if !self.found.sources.contains(&source) {
            self.found.sources.push(source);
        }
        Ok(())
    }

    fn dependencies(&mut self, folder: &str, extras: &[&str]) -> Result<(), String> {
        let file = within(folder, "pyproject.toml")?;
        let lies_there = |name: &str| self.work.join(folder).join(name).exists();
        if lies_there("pyproject.toml") {
            let text = self.text(&file)?;
            let project = Project::parse(&text).map_err(|why| format!("`{file}`: {why}"))?;
            let lists = project.lists().map_err(|why| format!("`{file}`: {why}"))?;
            for list in lists {
                self.file(&within(folder, list)?, RequirementsKind::Requirements)?;
            }
            for line in project.dependencies(extras) {
                self.push(line, RequirementsKind::Requirements);
            }
        } else if lies_there("setup.py") || lies_there("setup.cfg") {
            self.check_legacy_project(folder)?;
        } else {
            return Err(format!(
                "no Python project in `{folder}`: found neither pyproject.toml nor setup.py; package files \
                 from the code snapshot cannot be installed"
            ));
        }
        Ok(())
    }

    /// Checks a project without `pyproject.toml`. Finding its dependencies would mean running its
    /// code, so it is accepted only if it declares none. Many such projects list everything in the
    /// requirements file.
    fn check_legacy_project(&mut self, folder: &str) -> Result<(), String> {
        for name in ["setup.py", "setup.cfg"] {
            let file = within(folder, name)?;
            if self.work.join(&file).exists() && self.text(&file)?.contains("install_requires") {
                return Err(format!(
                    "`{file}` declares dependencies that cannot be read without running it; list them in \
                     the requirements or in a pyproject.toml"
                ));
            }
        }
        Ok(())
    }
}

/// Splits text into logical lines as pip does: joins lines that end in `\`, and drops comments and
/// empty lines.
fn logical_lines(text: &str) -> Vec<String> {
    let mut lines = vec![String::new()];
    for line in text.lines() {
        let last = lines.last_mut().expect("`lines` is never empty");
        match line.strip_suffix('\\') {
            Some(begun) => last.push_str(begun),
            None => {
                last.push_str(line);
                lines.push(String::new());
            }
        }
    }
    let bare = |line: &String| without_comment(line).trim().to_owned();
    lines.iter().map(bare).filter(|line| !line.is_empty()).collect()
}

fn without_comment(line: &str) -> &str {
    let begins =
        |(at, _): &(usize, &str)| line[..*at].chars().next_back().is_none_or(char::is_whitespace);
    line.match_indices('#').find(begins).map_or(line, |(at, _)| &line[..at])
}

/// Returns the value of an option that occupies a whole line.
fn option<'l>(line: &'l str, short: &str, long: &str) -> Option<&'l str> {
    let by_long = line.strip_prefix(long).and_then(|rest| {
        rest.starts_with(|c: char| c == '=' || c.is_whitespace()).then(|| &rest[1..])
    });
    let by_short = || line.strip_prefix(short).filter(|_| !line.starts_with("--"));
    let value = by_long.or_else(by_short)?.trim();
    Some(value.trim_matches(['"', '\'']))
}

/// Returns the directory and extras of a requirement that is a local path, such as `./libs/x[dev]`.
fn local(wanted: &str, is_editable: bool) -> Option<(&str, Vec<&str>)> {
    let wanted = wanted.split(';').next().unwrap_or_default().trim();
    let is_place = (is_editable || wanted.starts_with('.') || wanted.contains('/'))
        && !wanted.starts_with('-')
        && !wanted.contains('@')
        && !wanted.contains("://");
    if !is_place {
        return None;
    }
    let (place, extras) = wanted.split_once('[').unwrap_or((wanted, ""));
    let extras = extras.trim_end_matches(']').split(',').map(str::trim);
    Some((place, extras.filter(|extra| !extra.is_empty()).collect()))
}

fn folder_of(path: &str) -> &str {
    path.rsplit_once('/').map_or(".", |(folder, _)| folder)
}

/// Resolves `path` against `folder`. The result is relative to the snapshot, with `.` for its root.
fn within(folder: &str, path: &str) -> Result<String, String> {
    let leaves = || format!("`{path}` is outside the code snapshot");
    if path.starts_with('/') {
        return Err(leaves());
    }
    let mut parts: Vec<&str> = Vec::new();
    for part in folder.split('/').chain(path.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop().ok_or_else(leaves)?),
            part => parts.push(part),
        }
    }
    Ok(if parts.is_empty() { ".".to_owned() } else { parts.join("/") })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(files: &[(&str, &str)]) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a folder");
        for (path, text) in files {
            let path = dir.path().join(path);
            fs_err::create_dir_all(path.parent().expect("a parent")).expect("made");
            fs_err::write(path, text).expect("written");
        }
        dir
    }

    #[test]
    fn requirements_includes_resolve_relative_to_their_file_and_only_once() {
        let code = snapshot(&[
            (
                "requirements/dev.txt",
                "-r base.txt\n--constraint=../versions.txt\npytest # a test\n",
            ),
            ("requirements/base.txt", "numpy>=2 \\\n  --hash=sha256:00\n-r dev.txt\n# nothing\n\n"),
            ("versions.txt", "numpy==2.1\n"),
        ]);
        let read = read(code.path(), "requirements/dev.txt").expect("read");
        assert_eq!(read.list, "numpy>=2   --hash=sha256:00\npytest\n");
        assert_eq!(read.constraints, "numpy==2.1\n");
        assert_eq!(read.sources, [""; 0]);
    }

    #[test]
    fn local_project_requirement_adds_dependencies_and_source_directory() {
        let code = snapshot(&[
            ("requirements.txt", "-e .[dev]\n./libs/tools\n-e git+https://host/x#egg=x\n"),
            (
                "pyproject.toml",
                "[project]\nname='Own.Name'\ndependencies=['numpy']\n\
                 [project.optional-dependencies]\ndev=['own-name[plot]', 'ruff']\nplot=['seaborn']\n",
            ),
            ("src/own/__init__.py", ""),
            ("libs/tools/setup.py", "setup(name='tools')"),
        ]);
        let found = read(code.path(), "requirements.txt").expect("read");
        assert_eq!(found.list, "numpy\nruff\nseaborn\ngit+https://host/x#egg=x\n");
        assert_eq!(found.sources, ["src", "libs/tools"]);

        let project = read(code.path(), "pyproject.toml").expect("read");
        assert_eq!((project.list.as_str(), &project.sources[..]), ("numpy\n", &["src".into()][..]));
    }

    #[test]
    fn local_projects_in_lock_file_add_only_source_directories() {
        let project = "[project]\nname='x'\ndependencies=['six']\n";
        let code = snapshot(&[
            ("app/pyproject.toml", project),
            ("app/src/x.py", ""),
            ("app/libs/y/pyproject.toml", project),
        ]);
        let exported = "-e .\n-e ./libs/y\nsix==1.17.0 \\\n    --hash=sha256:00\n";
        let found = parse_lock_export(code.path(), "app/uv.lock", exported).expect("read");
        assert_eq!(found.list, "six==1.17.0     --hash=sha256:00\n");
        assert_eq!(found.sources, ["app/src", "app/libs/y"]);
    }

    #[test]
    fn dynamic_setuptools_dependencies_are_read_from_file() {
        let setuptools = "[tool.setuptools.dynamic]\ndependencies={file=['reqs/all.txt']}\n";
        let head = "[project]\nname='x'\ndynamic=['dependencies']\n";
        let code = snapshot(&[
            ("lib/pyproject.toml", &format!("{head}{setuptools}")),
            ("lib/reqs/all.txt", "pandas\n"),
            ("other/pyproject.toml", head),
        ]);
        let found = read(code.path(), "lib/pyproject.toml").expect("read");
        assert_eq!((found.list.as_str(), &found.sources[..]), ("pandas\n", &["lib".into()][..]));
        let why = read(code.path(), "other/pyproject.toml").expect_err("refused");
        assert!(why.contains("other/pyproject.toml") && why.contains("requirements file"), "{why}");
    }

    #[test]
    fn unresolvable_requirements_are_rejected_with_name_and_remedy() {
        let code = snapshot(&[
            ("up.txt", "-r ../secret.txt\n"),
            ("gone.txt", "-r missing.txt\n"),
            ("wheel.txt", "./wheels/x-1-py3-none-any.whl\n"),
            ("links.txt", "--find-links wheels\n"),
            ("old.txt", "-e old\n"),
            ("old/setup.py", "setup(install_requires=['numpy'])"),
        ]);
        for (list, part) in [
            ("up.txt", "outside the code snapshot"),
            ("gone.txt", "missing.txt"),
            ("wheel.txt", "package files"),
            ("links.txt", "publish them to an index"),
            ("old.txt", "old/setup.py"),
            ("none.txt", "none.txt"),
        ] {
            let why = read(code.path(), list).expect_err(list);
            assert!(why.contains(part), "{list}: {why}");
        }
    }

    #[test]
    fn url_and_index_requirements_pass_through_unchanged() {
        let lines = "torch==2.5 ; python_version < '3.13'\npkg @ https://host/pkg.whl\n--extra-index-url https://host/simple\nhttps://host/a.tar.gz\n";
        let found = of_text(Path::new("/nowhere"), lines).expect("read");
        assert_eq!(found.list, lines);
    }
}
