//! Finds the files of a code snapshot that a command uses, as far as its text shows.
//!
//! A rolled-back release is blocked until one of these files changes. An unrelated file must not lift
//! that block, so comments, docstrings and READMEs do not count. A file that a program finds at run
//! time belongs under `code:`.

use std::collections::BTreeSet;

/// Maximum number of files whose text is searched for further references.
const READS_MAX: usize = 500;
/// Maximum number of folders in which a name is looked up.
const FOLDERS_MAX: usize = 16;
/// Maximum size of a file whose text is searched for references to other files.
pub const SOURCE_BYTES_MAX: u64 = 256 << 10;

/// The files that a command uses, and the parameter variables that they or the command name.
#[derive(Debug, Default)]
pub struct NamedFiles {
    pub files: BTreeSet<String>,
    pub variables: BTreeSet<String>,
}

/// Starts from the files that `command` names and from `roots`, and follows Python imports and
/// paths. `paths` lists the snapshot, and `read` returns a file's text.
pub fn find(
    command: &str,
    roots: &[String],
    paths: &BTreeSet<&str>,
    read: &dyn Fn(&str) -> Option<String>,
) -> NamedFiles {
    let mut search = FileSearch::new(roots, paths);
    search.scan_script("", command);

    let mut named_files = search.follow(read, |path| !is_never_code(path));
    named_files.collect_variables(command);
    named_files
}

/// Returns the Python and shell files among `roots`, and those that they import or run. `command` only
/// says in which folders to look.
pub(crate) fn find_scripts(
    command: &str,
    roots: &[String],
    paths: &BTreeSet<&str>,
    read: &dyn Fn(&str) -> Option<String>,
) -> BTreeSet<String> {
    let mut search = FileSearch::new(roots, paths);
    search.add_folders(command);
    search.follow(read, is_script).files
}

/// Returns whether `path` is a Python or shell file.
pub fn is_script(path: &str) -> bool {
    matches!(path.rsplit_once('.'), Some((_, "py" | "sh" | "bash")))
}

/// Returns whether `path` is a README, in any letter case.
pub fn is_readme(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.to_ascii_lowercase().starts_with("readme") && !is_script(path)
}

/// Returns whether `path` is a README, a changelog or a pipeline file.
pub fn is_never_code(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    name.starts_with("README") || name.starts_with("CHANGELOG") || name.ends_with("runyard.yaml")
}

impl NamedFiles {
    fn collect_variables(&mut self, text: &str) {
        let names = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let variables = names.filter(|name| name.starts_with("RUNYARD_PARAM_"));
        self.variables.extend(variables.map(str::to_owned));
    }
}

struct FileSearch<'a> {
    paths: &'a BTreeSet<&'a str>,
    /// The folders that may be the working directory or on Python's search path.
    folders: BTreeSet<String>,
    /// The files that were found and have yet to be scanned.
    pending: Vec<String>,
}

impl<'a> FileSearch<'a> {
    fn new(roots: &[String], paths: &'a BTreeSet<&'a str>) -> Self {
        let mut search =
            Self { paths, folders: BTreeSet::from([String::new()]), pending: Vec::new() };
        search.add_paths(roots.iter().map(|root| resolve_path("", root)));
        search
    }

    /// Returns the wanted files among the pending ones, and among those that they name in turn.
    fn follow(
        mut self,
        read: &dyn Fn(&str) -> Option<String>,
        is_wanted: fn(&str) -> bool,
    ) -> NamedFiles {
        let mut named_files = NamedFiles::default();
        while let Some(path) = self.pending.pop() {
            if !is_wanted(&path)
                || !named_files.files.insert(path.clone())
                || named_files.files.len() > READS_MAX
            {
                continue;
            }
            if let Some(text) = read(&path) {
                named_files.collect_variables(&text);
                self.scan_file(&path, text.trim_start_matches('\u{feff}'));
            }
        }
        named_files
    }

    fn add_paths(&mut self, paths: impl IntoIterator<Item = String>) {
        self.pending.extend(paths.into_iter().filter(|path| self.paths.contains(path.as_str())));
    }

    fn add_file(&mut self, folder: &str, name: &str) {
        let bases = self.folders.iter().map(String::as_str).chain([folder]);
        self.add_paths(Vec::from_iter(bases.map(|base| resolve_path(base, name))));
    }

    fn add_module(&mut self, folder: &str, module: &str) {
        let bases = self.folders.iter().map(String::as_str).chain(["src", folder]);
        let bases = bases.filter(|base| !module.starts_with('.') || *base == folder);
        self.add_paths(Vec::from_iter(bases.flat_map(|base| module_files(base, module))));
    }

    fn add_folders(&mut self, text: &str) {
        // As in `cd app`, `PYTHONPATH=lib` and `python app/main.py`.
        for word in code_lines(text).flat_map(words) {
            let path = resolve_path("", word);
            let script_folder = path.strip_suffix(".py").and_then(|path| path.rsplit_once('/'));
            let named_folder = script_folder.map_or(path.as_str(), |(folder, _)| folder);
            let prefix = format!("{named_folder}/");
            let first_path = self.paths.range(prefix.as_str()..).next();
            let is_folder = first_path.is_some_and(|path| path.starts_with(&prefix));
            if self.folders.len() < FOLDERS_MAX && is_folder {
                self.folders.insert(named_folder.to_owned());
            }
        }
    }

    fn scan_script(&mut self, folder: &str, text: &str) {
        self.add_folders(text);
        for word in code_lines(text).flat_map(words) {
            self.add_file(folder, word.trim_start_matches('/'));
            self.add_module(folder, &format!("{word}.__main__"));
            if word == "make" {
                self.add_file(folder, "Makefile");
            }
        }
    }

    fn scan_file(&mut self, path: &str, text: &str) {
        let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
        match name.rsplit_once('.').map_or("", |(_, extension)| extension) {
            "py" => self.scan_python(folder, text),
            "sh" | "bash" => self.scan_script(folder, text),
            "" if name == "Makefile" || text.starts_with("#!") => self.scan_script(folder, text),
            // Requirements, conda environments and configurations include other files.
            "txt" | "in" | "yml" | "yaml" => {
                code_lines(text).flat_map(words).for_each(|word| self.add_file(folder, word));
            }
            _ if name == "pyproject.toml" => self.add_file(folder, "uv.lock"),
            // The project selects which of the locked packages are installed.
            _ if name == "poetry.lock" => self.add_paths([resolve_path(folder, "pyproject.toml")]),
            _ => {}
        }
    }

    fn scan_python(&mut self, folder: &str, text: &str) {
        let mut statement = String::new();
        let mut is_in_list = false;
        for line in code_lines(text) {
            // Only a whole string counts, so that a docstring that mentions a file does not.
            // Each kind of quote is taken by itself, because an f-string nests one in the other.
            let strings = ['"', '\''].map(|quote| line.split(quote).skip(1).step_by(2));
            // In `os.environ["RUNYARD_INPUT_MODEL"] + "/config.json"`, the file is the input's.
            let names_input = line.contains("RUNYARD_INPUT_") || line.contains("RUNYARD_MODEL");
            for string in strings.into_iter().flatten() {
                if !(names_input && string.starts_with('/')) {
                    self.add_file(folder, string);
                }
            }

            let opens_list = line.starts_with("from ") && line.contains(" import (");
            is_in_list = (is_in_list || opens_list) && !line.contains(')');
            statement.extend([line.trim_end_matches('\\'), " "]);
            if !is_in_list && !line.ends_with('\\') {
                for module in
                    std::mem::take(&mut statement).split(';').map(str::trim).flat_map(imports)
                {
                    self.add_module(folder, &module);
                }
            }
        }
    }
}

/// Returns the lines of `text` without their comments.
fn code_lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text
        .split(['\n', '\r'])
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split(" #").next().unwrap_or_default())
}

/// Returns the modules that a line of Python may import.
fn imports(line: &str) -> Vec<String> {
    let mut words = words(line);
    match words.next() {
        Some("import") => {
            let items = line.strip_prefix("import").unwrap_or_default().split(',');
            items.filter_map(|item| item.split_whitespace().next()).map(str::to_owned).collect()
        }
        Some("from") => match (words.next(), words.next()) {
            (Some(module), Some("import")) => {
                let dot = if module.ends_with('.') { "" } else { "." };
                let members = words.map(|member| format!("{module}{dot}{member}"));
                members.chain([module.to_owned()]).collect()
            }
            _ => Vec::new(),
        },
        _ => Vec::new(),
    }
}

/// Returns the files that importing the dotted name `module` from the folder `base` may run.
fn module_files(base: &str, module: &str) -> Vec<String> {
    let name = module.trim_start_matches('.');
    let parents = (module.len() - name.len()).saturating_sub(1);
    let mut path = resolve_path(base, &"../".repeat(parents));

    let mut files = Vec::new();
    // The limit keeps the work linear in the length of the text.
    for part in name.split('.').take(16) {
        path = resolve_path(&path, part);
        files.extend([format!("{path}.py"), format!("{path}/__init__.py")]);
    }
    files
}

/// Resolves `path` against the snapshot's directory `folder`. The working directory of the program that
/// names it may be deeper than `folder`, so a `..` above the root is dropped: that can only add a file.
pub fn resolve_path(folder: &str, path: &str) -> String {
    runyard_text::resolve_path(folder, path).path
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"_-./".contains(c))
        .filter(|word| !word.is_empty())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const FILES: [(&str, &str); 14] = [
        ("app/serve.py", "from . import codec  # not train.py\nopen('limits.json')\n"),
        ("app/codec.py", "import json, shared.text as text\n"),
        ("shared/text.py", "\"\"\"See train.py.\"\"\"\nopen('README.md')\n"),
        ("nested.py", "print(f\"{open('limits.json').read()}\")\n"),
        ("score.py", "open(os.environ['RUNYARD_INPUT_MODEL'] + '/limits.json')\n"),
        ("limits.json", "{}"),
        ("train.py", "from shared import (\n    text,\n)\n"),
        ("continued.py", "from shared import other, \\\n    text\n"),
        ("windows.py", "\u{feff}import os\rimport shared.text\r\n"),
        ("run.sh", "# python app/serve.py\npython train.py\n"),
        ("src/tool/__main__.py", ""),
        ("conf/big.yaml", "base: common.yaml\n"),
        ("conf/common.yaml", ""),
        ("README.md", ""),
    ];

    #[test]
    fn follows_imports_and_paths_but_not_comments() {
        let files = BTreeMap::from(FILES);
        let read = |path: &str| files.get(path).map(|text| (*text).to_owned());

        for (command, expected) in [
            ("python app/serve.py", "app/codec.py app/serve.py limits.json shared/text.py"),
            ("uvicorn app.codec:app", "app/codec.py shared/text.py"),
            ("cd app && python codec.py", "app/codec.py shared/text.py"),
            ("./run.sh", "run.sh shared/text.py train.py"),
            ("python continued.py", "continued.py shared/text.py"),
            ("python windows.py", "shared/text.py windows.py"),
            (
                "python -m tool --config=conf/big.yaml",
                "conf/big.yaml conf/common.yaml src/tool/__main__.py",
            ),
            ("python nested.py", "limits.json nested.py"),
            ("python score.py", "score.py"),
            ("vllm serve model", ""),
        ] {
            let found = find(command, &[], &files.keys().copied().collect(), &read);
            assert_eq!(Vec::from_iter(found.files).join(" "), expected, "{command}");
        }
    }
}
