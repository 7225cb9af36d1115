//! Lists the commands that may train a repository's model.

use std::path::Path;

use runyard_text::shell_quote_if_needed;

use crate::job::{MlProject, Program, is_kedro_project};
use crate::repository::{Repository, is_auxiliary_file, is_training_name, read_text};
use crate::shell;

/// Maximum number of commands that are offered.
const CANDIDATES_MAX: usize = 9;
/// Maximum number of them that come from one source, such as the README.
const PER_SOURCE_MAX: usize = 4;
/// Maximum number of files that are searched for `#SBATCH`.
const BATCH_SCRIPTS_MAX: usize = 300;

/// The commands that `init` can offer.
#[derive(Debug, Default)]
pub struct Candidates {
    /// The command that `init` uses if it is given none.
    pub automatic: Option<String>,
    /// Other commands, most likely first.
    pub others: Vec<String>,
}

/// Returns the command that the project declares, if it declares just one for training.
/// `repository` has its detected scripts.
pub(crate) fn declared_command(root: &Path, repository: &Repository) -> Option<String> {
    if MlProject::file_name(&repository.files).is_some() {
        // The default command reports why the file cannot be read.
        let Ok(project) = MlProject::read(root, &repository.files) else {
            return Some(mlflow_run("main"));
        };
        let names = project.entry_points();
        let name = ["main", "train"].into_iter().find(|name| names.contains(name));
        if let Some(name) = name.or(only(names)) {
            return Some(mlflow_run(name));
        }
    }
    if is_kedro_project(root) {
        return Some("kedro run".into());
    }

    let mut scripts = batch_scripts(root, repository);
    if let Some(train) = &repository.train {
        let file = train.path.rsplit('/').next().unwrap_or_default();
        let module =
            train.path.trim_start_matches("src/").trim_end_matches(".py").replace('/', ".");
        scripts.retain(|(_, text)| text.contains(file) || text.contains(&format!("-m {module}")));
        return only(scripts).map(|(command, _)| command);
    }
    match scripts.is_empty() && repository.files.python_files().is_empty() {
        true => only(notebooks(repository)),
        false => only(scripts).map(|(command, _)| command),
    }
}

/// Lists the candidates. `repository` has its detected scripts.
pub(crate) fn list(root: &Path, repository: &Repository) -> Candidates {
    let detected = repository.train.as_ref().map(|script| script.launch_command.clone());
    let automatic = declared_command(root, repository).or(detected);
    let project = MlProject::read(root, &repository.files).ok();

    let sources = [
        project.iter().flat_map(MlProject::entry_points).map(mlflow_run).collect(),
        batch_scripts(root, repository).into_iter().map(|(command, _)| command).collect(),
        readme_commands(root, repository),
        repository.script_finder(root).training_commands(),
        notebooks(repository),
    ];
    let mut others = Vec::new();
    for command in
        sources.into_iter().flat_map(|commands| commands.into_iter().take(PER_SOURCE_MAX))
    {
        if !others.contains(&command) && automatic.as_ref() != Some(&command) {
            others.push(command);
        }
    }

    others.truncate(CANDIDATES_MAX - usize::from(automatic.is_some()));
    Candidates { automatic, others }
}

fn only<T>(mut items: Vec<T>) -> Option<T> {
    items.pop().filter(|_| items.is_empty())
}

fn mlflow_run(entry_point: &str) -> String {
    format!("mlflow run . -e {}", shell_quote_if_needed(entry_point))
}

/// Returns the command that submits each Slurm script, and the script's text.
fn batch_scripts(root: &Path, repository: &Repository) -> Vec<(String, String)> {
    let extensions = [".sh", ".sbatch", ".slurm", ".slrm", ".job", ".sub", ".batch"];
    let paths = repository.files.paths().filter(|path| {
        extensions.iter().any(|extension| path.ends_with(extension)) && !is_auxiliary_file(path)
    });
    let scripts = paths.take(BATCH_SCRIPTS_MAX).filter_map(|path| {
        // Without its zero bytes, a script in UTF-16 is found too, and then refused with the reason.
        let text = read_text(root, path)?.replace('\0', "");
        let is_batch = text.split(['\n', '\r']).any(|line| line.starts_with("#SBATCH"));
        is_batch.then(|| (format!("sbatch {}", shell_quote_if_needed(path)), text))
    });
    scripts.collect()
}

fn notebooks(repository: &Repository) -> Vec<String> {
    let paths = repository
        .files
        .paths()
        .filter(|path| path.ends_with(".ipynb") && !is_auxiliary_file(path));
    let commands = paths.map(|path| {
        // Jupyter runs a notebook in the notebook's own directory.
        let folder = path
            .rsplit_once('/')
            .map(|(folder, _)| format!(" --cwd {}", shell_quote_if_needed(folder)));
        format!(
            "papermill {} executed.ipynb{}",
            shell_quote_if_needed(path),
            folder.unwrap_or_default()
        )
    });
    commands.collect()
}

/// Returns the README's commands that run one of the repository's scripts, those named for training
/// first.
fn readme_commands(root: &Path, repository: &Repository) -> Vec<String> {
    let names = ["README.md", "README.rst", "README.txt", "README"];
    let text = names.iter().find_map(|name| read_text(root, name)).unwrap_or_default();
    let text = text.replace("\r\n", "\n").replace("\\\n```", "\n```").replace("\\\n", " ");
    let finder = repository.script_finder(root);

    let mut commands = Vec::new();
    for piece in text.lines().flat_map(|line| line.split('`')) {
        let piece = piece.trim().trim_start_matches(['$', '>', ' ']);
        let Some(words) = shell::parse(piece).ok().and_then(|code| only(code.commands)) else {
            continue;
        };
        let Some(program) = Program::find(&words, &finder).filter(Program::is_launched) else {
            continue;
        };

        let is_own = |word: &shell::Word| {
            word.text.ends_with(".sh") && repository.files.has(word.text.trim_start_matches("./"))
        };
        if program.script.is_some() || words.iter().any(is_own) {
            let written: Vec<&str> = words.iter().map(|word| &piece[word.span.clone()]).collect();
            commands.push((
                !is_training_name(program.script.as_deref().unwrap_or(program.name)),
                written.join(" "),
            ));
        }
    }

    commands.sort_by_key(|(is_other, _)| *is_other);
    commands.into_iter().map(|(_, command)| command).collect()
}
