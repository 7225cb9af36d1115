//! Extracts the commands that a repository documents in its Makefile and `pyproject.toml`
//! scripts. They show which scripts are run, and with which arguments.

use std::path::Path;

use super::files::RepositoryFiles;
use super::script::read_text;
use crate::shell;

/// A documented invocation of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DocumentedCommand {
    /// The script's path, relative to the repository.
    pub(crate) script: String,
    /// The entry point function, for a script declared in `pyproject.toml`.
    pub(crate) function: Option<String>,
    pub(crate) arguments: Vec<String>,
    /// The make target or the project script's name.
    pub(super) name: String,
}

/// Returns all documented commands.
pub(super) fn invocations(root: &Path, files: &RepositoryFiles) -> Vec<DocumentedCommand> {
    let text = |names: &[&str]| {
        names.iter().find_map(|name| read_text(root, name)).unwrap_or_default().replace("\\\n", " ")
    };

    let mut invocations =
        parse_makefile_commands(&text(&["Makefile", "makefile", "GNUmakefile"]), files);
    invocations.extend(parse_pyproject_scripts(&text(&["pyproject.toml"]), files));
    invocations
}

fn parse_makefile_commands(text: &str, files: &RepositoryFiles) -> Vec<DocumentedCommand> {
    let mut invocations = Vec::new();
    let mut target = "";
    for line in text.lines() {
        match line.strip_prefix('\t') {
            Some(recipe) => {
                let code =
                    shell::parse(recipe.trim_start_matches(['@', '-', ' '])).unwrap_or_default();
                invocations.extend(code.commands.into_iter().filter_map(|words| {
                    let words: Vec<String> = words.into_iter().map(|word| word.text).collect();
                    parse_python_command(&words, target, files)
                }));
            }
            None if line.contains(':') && !line.contains('=') => {
                target = line.split(':').next().unwrap_or_default().trim();
            }
            None => {}
        }
    }
    invocations
}

/// Extracts `[project.scripts]` or `[tool.poetry.scripts]`.
fn parse_pyproject_scripts(text: &str, files: &RepositoryFiles) -> Vec<DocumentedCommand> {
    let table: toml::Table = toml::from_str(text).unwrap_or_default();
    let table_at =
        |path: &[&str]| path.iter().try_fold(&table, |table, key| table.get(*key)?.as_table());
    let scripts =
        table_at(&["project", "scripts"]).or_else(|| table_at(&["tool", "poetry", "scripts"]));

    let invocations = scripts.into_iter().flatten().filter_map(|(name, value)| {
        let (module, function) = value.as_str()?.split_once(':')?;
        let script = files.resolve_module(module)?;
        let function = Some(function.trim().to_owned());
        Some(DocumentedCommand { script, function, arguments: Vec::new(), name: name.clone() })
    });
    invocations.collect()
}

/// Parses `… python [-m MODULE | FILE] ARGUMENTS`.
fn parse_python_command(
    words: &[String],
    name: &str,
    files: &RepositoryFiles,
) -> Option<DocumentedCommand> {
    let is_interpreter = |word: &String| {
        let word = word.rsplit('/').next().unwrap_or_default();
        ["python", "$(PY", "${PY", "$PY"].iter().any(|prefix| word.starts_with(prefix))
    };
    // The interpreter may follow a prefix such as `uv run` or `CUDA_VISIBLE_DEVICES=0`.
    let interpreter_index = words.iter().take(4).position(is_interpreter)?;

    let mut rest =
        words[interpreter_index + 1..].iter().map(String::as_str).skip_while(|word| *word == "-u");
    let script = match rest.next()? {
        "-m" => files.resolve_module(rest.next()?)?,
        file => files.resolve_script(file)?,
    };

    let arguments = rest.map(str::to_owned).collect();
    Some(DocumentedCommand { script, function: None, arguments, name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files() -> RepositoryFiles {
        RepositoryFiles::from_paths([
            "train.py",
            "src/churn/__init__.py",
            "src/churn/train.py",
            "tools/eval.py",
        ])
    }

    fn shown(invocations: &[DocumentedCommand]) -> Vec<String> {
        invocations
            .iter()
            .map(|invocation| {
                format!(
                    "{}:{} {}",
                    invocation.name,
                    invocation.script,
                    invocation.arguments.join(",")
                )
            })
            .collect()
    }

    #[test]
    fn script_invocations_are_found_in_makefile() {
        let text = "PY := python3\n.PHONY: train\ntrain: data\n\t@echo hi && CUDA_VISIBLE_DEVICES=0 python -m churn.train --out 'my models' > log\n\
                    eval:\n\tuv run $(PYTHON_INTERPRETER) ./tools/eval.py $(DATA)\n\tpython missing.py\n";
        assert_eq!(
            shown(&parse_makefile_commands(text, &files())),
            ["train:src/churn/train.py --out,my models", "eval:tools/eval.py $(DATA)"]
        );
    }

    #[test]
    fn script_invocations_are_found_in_pyproject() {
        let text = "[project.scripts]\nchurn-train = 'churn.train:main'\nother = 'numpy:x'\n";
        let invocations = parse_pyproject_scripts(text, &files());
        assert_eq!(shown(&invocations), ["churn-train:src/churn/train.py "]);
        assert_eq!(invocations[0].function.as_deref(), Some("main"));
    }
}
