//! Finds the files of a code snapshot that a model server uses, as far as its text shows.
//!
//! A missed file only means that a rolled-back model needs an operator's reason although its server
//! changed. An extra file would let that model out, so the search prefers to miss.

use std::collections::BTreeSet;

use crate::git_requirements::joined;

/// Maximum number of files whose text is searched for further references.
const READS_MAX: usize = 500;

/// The files that a server uses, and the parameter variables that they or its command name.
#[derive(Debug, Default)]
pub(super) struct ServingCode {
    pub(super) files: BTreeSet<String>,
    pub(super) variables: BTreeSet<String>,
}

/// Starts from the files that `command` names and from `roots`, and follows Python imports and
/// paths. `paths` lists the snapshot, and `read` returns a file's text.
pub(super) fn find(
    command: &str,
    roots: &[&str],
    paths: &BTreeSet<&str>,
    read: &dyn Fn(&str) -> Option<String>,
) -> ServingCode {
    let mut code = ServingCode::default();
    let mut open: Vec<String> = roots.iter().map(|root| joined("", root)).collect();
    for word in words(command) {
        open.push(joined("", word));
        open.extend(module_files("", word));
        open.push(format!("{}/__main__.py", word.replace('.', "/")));
    }
    code.note_variables(command);
    while let Some(path) = open.pop() {
        let is_prose = path.ends_with(".md") || path.ends_with(".rst");
        let is_pipeline = path.ends_with("runyard.yaml");
        if is_prose || is_pipeline || !paths.contains(path.as_str()) || code.files.contains(&path) {
            continue;
        }
        let text = if code.files.len() < READS_MAX { read(&path) } else { None };
        if let Some(text) = text {
            code.note_variables(&text);
            open.extend(references(&path, &text).filter(|found| paths.contains(found.as_str())));
        }
        code.files.insert(path);
    }
    code
}

impl ServingCode {
    fn note_variables(&mut self, text: &str) {
        let names = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let variables = names.filter(|name| name.starts_with("RUNYARD_PARAM_"));
        self.variables.extend(variables.map(str::to_owned));
    }
}

/// Returns the paths to which the file at `path` may refer. Comments are ignored.
fn references(path: &str, text: &str) -> impl Iterator<Item = String> {
    let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
    let mut found = Vec::new();
    let mut named = |name: &str| found.extend([joined("", name), joined(folder, name)]);
    let lines = || text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    if path.ends_with(".py") {
        // Only a whole string counts, so that a docstring that mentions a file does not.
        lines().flat_map(|line| line.split(['"', '\'']).skip(1).step_by(2)).for_each(named);
        for module in lines().flat_map(imports) {
            found.extend(["", "src", folder].iter().flat_map(|base| module_files(base, &module)));
        }
    } else if path.ends_with("pyproject.toml") {
        named("uv.lock");
    } else if path.ends_with("poetry.lock") {
        // The project selects which of the locked packages are installed.
        found.push(joined(folder, "pyproject.toml"));
    } else if path.ends_with(".yml") || path.ends_with(".yaml") {
        // A conda environment may include requirements files.
        let included = lines().filter_map(|line| line.strip_prefix("- -r"));
        included.flat_map(words).for_each(named);
    } else if [".sh", ".txt", ".in"].iter().any(|suffix| path.ends_with(suffix)) {
        lines().flat_map(words).for_each(named);
    }
    found.into_iter()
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
    let mut path = joined(base, &"../".repeat(parents));
    let mut files = Vec::new();
    // The limit keeps the work linear in the length of the text.
    for part in name.split('.').take(16) {
        path = joined(&path, part);
        files.extend([format!("{path}.py"), format!("{path}/__init__.py")]);
    }
    files
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && !"_-./".contains(c)).filter(|w| !w.is_empty())
}
