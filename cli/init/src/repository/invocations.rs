//! Extracts the commands that a repository documents in its Makefile, README and `pyproject.toml`
//! scripts. They show which scripts are run, and with which arguments.

use std::path::Path;

use super::files::RepositoryFiles;

/// A documented invocation of a script.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DocumentedCommand {
    /// The script's path, relative to the repository.
    pub(super) script: String,
    /// The entry point function, for a script declared in `pyproject.toml`.
    pub(super) function: Option<String>,
    pub(super) arguments: Vec<String>,
    /// The make target or the project script's name. Empty for a command from the README.
    pub(super) name: String,
}

/// Files larger than this many bytes are not read.
const TEXT_BYTES_MAX: u64 = 1 << 20;

/// Returns all documented commands, named ones first.
pub(super) fn invocations(root: &Path, files: &RepositoryFiles) -> Vec<DocumentedCommand> {
    let read = |names: &[&str]| {
        let path = names.iter().map(|name| root.join(name)).find(|path| path.is_file())?;
        let is_small = path.metadata().is_ok_and(|metadata| metadata.len() <= TEXT_BYTES_MAX);
        is_small.then(|| fs_err::read(&path).ok()).flatten()
    };
    let text = |names: &[&str]| {
        String::from_utf8_lossy(&read(names).unwrap_or_default()).replace("\\\n", " ")
    };

    let mut invocations =
        parse_makefile_commands(&text(&["Makefile", "makefile", "GNUmakefile"]), files);
    invocations.extend(parse_pyproject_scripts(&text(&["pyproject.toml"]), files));
    invocations.extend(parse_readme_commands(
        &text(&["README.md", "README.rst", "README.txt", "README"]),
        files,
    ));
    invocations
}

fn parse_makefile_commands(text: &str, files: &RepositoryFiles) -> Vec<DocumentedCommand> {
    let mut invocations = Vec::new();
    let mut target = "";
    for line in text.lines() {
        match line.strip_prefix('\t') {
            Some(recipe) => invocations.extend(recipe.split("&&").filter_map(|part| {
                parse_python_command(part.trim_start_matches(['@', '-', ' ']), target, files)
            })),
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

/// Extracts commands from the lines and backtick spans of a README.
fn parse_readme_commands(text: &str, files: &RepositoryFiles) -> Vec<DocumentedCommand> {
    let pieces = text.lines().flat_map(|line| line.split('`'));
    pieces
        .filter_map(|piece| {
            parse_python_command(piece.trim().trim_start_matches(['$', '>', ' ']), "", files)
        })
        .collect()
}

/// Parses `… python [-m MODULE | FILE] ARGUMENTS`.
fn parse_python_command(
    line: &str,
    name: &str,
    files: &RepositoryFiles,
) -> Option<DocumentedCommand> {
    let words = words(line);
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

    let is_argument = |word: &&str| {
        !matches!(*word, "&&" | "||" | "|" | ";" | ">" | ">>" | "#" | "&")
            && !word.starts_with("2>")
    };
    let arguments = rest.take_while(is_argument).map(str::to_owned).collect();
    Some(DocumentedCommand { script, function: None, arguments, name: name.to_owned() })
}

/// Splits a shell line into words, removing quotes.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = None::<String>;
    let mut quote = None;
    for c in line.chars() {
        match quote {
            Some(open) if c == open => quote = None,
            Some(_) => word.get_or_insert_default().push(c),
            None if c == '"' || c == '\'' => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            None if c.is_whitespace() => words.extend(word.take()),
            None => word.get_or_insert_default().push(c),
        }
    }

    words.extend(word);
    words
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
    fn script_invocations_are_found_in_pyproject_and_readme() {
        let text = "[project.scripts]\nchurn-train = 'churn.train:main'\nother = 'numpy:x'\n";
        let invocations = parse_pyproject_scripts(text, &files());
        assert_eq!(shown(&invocations), ["churn-train:src/churn/train.py "]);
        assert_eq!(invocations[0].function.as_deref(), Some("main"));
        let text = "Run `python train.py lr=1` or\n\n    $ python3 tools/eval.py --x 1 # slow\n\npython is nice\n";
        assert_eq!(
            shown(&parse_readme_commands(text, &files())),
            [":train.py lr=1", ":tools/eval.py --x,1"]
        );
    }
}
