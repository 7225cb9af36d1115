//! Finds the files of the working directory that a shell command runs.
//!
//! The analysis ends at the first command that it does not understand, because that command may
//! create or move the files that later ones run.

use super::lexer::{ShellToken, ShellWord, TokenKind, tokenize};
use super::{file_name, is_shell};

/// Maximum number of files that are found in one command.
const FILES_MAX: usize = 16;
/// Commands that neither create a script nor change the directory.
const INERT_COMMANDS: &[&str] =
    &["echo", "export", "mkdir", "nvidia-smi", "set", "ulimit", "umask", "unset"];
/// Options of Python and of shells that take no value and leave the next word a script.
const PLAIN_OPTIONS: &[&str] = &["-u", "-B", "-O", "-e", "-x", "-eu", "-ex", "-eux"];
/// papermill's options that set a notebook's parameters. Their long forms share a prefix.
const PAPERMILL_PARAMETER_OPTIONS: &[&str] = &["-p", "-r", "-f", "-y", "-b"];

/// A file that a command runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvokedFile {
    /// The path in the working directory.
    pub path: String,
    pub kind: InvokedKind,
}

/// How a command runs a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvokedKind {
    /// An argument of Python, a shell or a launcher.
    Script,
    /// The command's own program, such as `./train`.
    Executable,
    /// `python -m`. The module may come from an installed package instead.
    Module,
    /// papermill's input.
    Notebook { sets_parameters: bool },
}

/// Returns the files that `script` is certain to run, in order.
pub(crate) fn invoked_files(script: &str) -> Vec<InvokedFile> {
    let tokens = tokenize(script).unwrap_or_default();
    let mut directory = String::new();
    let mut files: Vec<InvokedFile> = Vec::new();

    let is_separator = |token: &ShellToken| token.is_operator(&["&&", ";", "\n"]);
    for command in tokens.split(is_separator) {
        // After `|`, `||` or `(`, only the command's first program is certain to run.
        let is_operator = |token: &ShellToken| matches!(token.kind, TokenKind::Operator(_));
        let simple_command = command.split(is_operator).next().unwrap_or_default();
        let words = || simple_command.iter().filter_map(ShellToken::word);
        let arguments: Vec<&str> =
            words().skip_while(|word| word.is_assignment()).map(|word| &*word.text).collect();
        let writes_file = command.iter().any(|token| token.kind == TokenKind::Redirection);

        match arguments.as_slice() {
            _ if words().any(|word: &ShellWord| word.has_command_substitution) => break,
            [] => {}
            ["cd", target] => match join(&directory, target) {
                Some(path) => directory = path,
                None => break,
            },
            [program, ..] if INERT_COMMANDS.contains(program) => {}
            arguments => {
                let Some((path, kind)) = invoked_file(arguments) else { break };
                let Some(path) = join(&directory, &path) else { break };
                // An earlier program may have built an executable or fetched a directory.
                if files.first().is_some_and(|first| {
                    kind == InvokedKind::Executable || parent(&first.path) != parent(&path)
                }) {
                    break;
                }
                files.push(InvokedFile { path, kind });
            }
        }
        if writes_file || simple_command.len() < command.len() || files.len() == FILES_MAX {
            break;
        }
    }
    files
}

/// Returns the file that a simple command runs, as written.
fn invoked_file(mut words: &[&str]) -> Option<(String, InvokedKind)> {
    while let ["exec" | "time", rest @ ..] | ["uv" | "poetry", "run", rest @ ..] = words {
        words = rest;
    }
    let (program, arguments) = words.split_first()?;
    let first_with_suffix = |suffix: &str| arguments.iter().find(|word| word.ends_with(suffix));
    let is_python = file_name(program)
        .strip_prefix("python")
        .is_some_and(|version| version.chars().all(|c| c.is_ascii_digit() || c == '.'));

    if is_python || is_shell(program) {
        let mut operands = arguments.iter().skip_while(|word| PLAIN_OPTIONS.contains(word));
        return match *operands.next()? {
            "-m" if is_python => match *operands.next()? {
                "papermill" => notebook(arguments),
                module => Some((format!("{}.py", module.replace('.', "/")), InvokedKind::Module)),
            },
            script => Some((script.to_owned(), InvokedKind::Script)),
        };
    }
    match *program {
        "papermill" => notebook(arguments),
        "torchrun" | "accelerate" | "deepspeed" if !arguments.contains(&"-m") => {
            Some(((*first_with_suffix(".py")?).to_owned(), InvokedKind::Script))
        }
        path if path.contains('/') => Some((path.to_owned(), InvokedKind::Executable)),
        _ => None,
    }
}

fn notebook(arguments: &[&str]) -> Option<(String, InvokedKind)> {
    let path = arguments.iter().find(|word| word.ends_with(".ipynb"))?;
    let sets_parameters = arguments
        .iter()
        .any(|word| PAPERMILL_PARAMETER_OPTIONS.contains(word) || word.starts_with("--parameters"));
    Some(((*path).to_owned(), InvokedKind::Notebook { sets_parameters }))
}

/// Appends `path` to `directory`, if it is a relative path that the shell leaves as it is.
fn join(directory: &str, path: &str) -> Option<String> {
    const PATH_BYTES_MAX: usize = 1_024;
    let is_plain = path.chars().all(|c| c.is_alphanumeric() || "_-./ ".contains(c))
        && !path.starts_with(['/', '-'])
        && directory.len() + path.len() <= PATH_BYTES_MAX;
    let components = directory.split('/').chain(path.split('/'));
    let components: Vec<&str> = components.filter(|name| !matches!(*name, "" | ".")).collect();
    (is_plain && !components.is_empty() && !components.contains(&".."))
        .then(|| components.join("/"))
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paths(script: &str) -> String {
        let files = invoked_files(script).into_iter().map(|file| file.path);
        files.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn scripts_are_found_behind_setup_commands_and_launchers() {
        for (script, expected) in [
            ("python train.py --config c.py", "train.py"),
            ("# why\nset -e; mkdir -p out && A=1 exec python3.12 -u ./a.py > log", "a.py"),
            ("cd src\nuv run python a.py && bash -eu 'b.sh' | tee log", "src/a.py src/b.sh"),
            ("python -m churn.train", "churn/train.py"),
            ("torchrun --nproc_per_node 2 a.py", "a.py"),
            ("./bin/train", "bin/train"),
            ("python -m papermill -p lr 1 in.ipynb out.ipynb", "in.ipynb"),
        ] {
            assert_eq!(paths(script), expected, "{script}");
        }
    }

    #[test]
    fn file_that_an_earlier_command_may_create_is_not_reported() {
        for (script, expected) in [
            ("git clone URL . && python a.py", ""),
            ("echo 'print(1)' > a.py; python a.py", ""),
            ("cat > a.py <<E\nE\npython a.py", ""),
            ("export A=$(fetch); python a.py", ""),
            ("if test -e a.py; then python a.py; fi", ""),
            ("cd \"$RUNYARD_INPUT_CODE\" && python a.py", ""),
            ("python \"$DIR\"/a.py", ""),
            ("python -c 'import a' b.py", ""),
            ("python /app/a.py", ""),
            ("python ../a.py", ""),
            ("(cd src; python a.py)", ""),
            ("papermill s3://bucket/a.ipynb out.ipynb", ""),
            ("sh build.sh && ./train", "build.sh"),
            ("sh fetch.sh && python vendor/a.py", "fetch.sh"),
        ] {
            assert_eq!(paths(script), expected, "{script}");
        }
    }
}
