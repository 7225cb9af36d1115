//! Statically analyses a script and the repository modules that it imports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::config;
use super::data::is_within;
use super::files::{RepositoryFiles, folder_of, join_path};
use super::find::ScriptFinder;
use crate::argv::positional_options;
use crate::options::{OptionType, ScriptOption};
use crate::paths::{is_plain_relative, normalize};
use crate::python::{PyCall, PyValue, calls, constants, evaluate_path, strings};
use crate::role::is_output_path_name;
use crate::subcommands::{ScriptSubcommand, function_source, top_level_options};

/// The result of analysing a script.
#[derive(Debug, Clone, Default)]
pub(crate) struct Script {
    /// The script's path, relative to the repository.
    pub(crate) path: String,
    /// The command that starts the script, without options: `python -m churn.train`.
    pub(crate) launch_command: String,
    pub(crate) options: Vec<ScriptOption>,
    /// String literals, which are searched for paths.
    pub(crate) literals: BTreeSet<String>,
    /// Relative paths that the script is known to write.
    pub(crate) writes: Vec<String>,
    /// Relative paths written indirectly: by imported repository modules, or as named in the
    /// script's configuration.
    pub(crate) indirect_writes: Vec<String>,
    /// The `indirect_writes` that arguments or a configuration name. Only these may be the model,
    /// because the code of an imported module may never run.
    pub(crate) configured_writes: Vec<String>,
    /// Paths that the script is known to read.
    pub(crate) reads: Vec<String>,
    /// The source of the script, or only of its subcommand's function.
    pub(crate) text: String,
}

/// Scripts larger than this many bytes are not read.
const SCRIPT_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of repository modules read for one script.
const MODULES_MAX: usize = 40;

/// Reads a repository file. Returns `None` if it is unreadable or too large.
pub(crate) fn read_text(root: &Path, path: &str) -> Option<String> {
    let full_path = root.join(path);
    let is_small = full_path
        .metadata()
        .is_ok_and(|metadata| metadata.is_file() && metadata.len() <= SCRIPT_BYTES_MAX);
    let bytes = is_small.then(|| fs_err::read(&full_path).ok()).flatten()?;
    Some(String::from_utf8_lossy(&bytes).into())
}

impl Script {
    /// Analyses a script, or one of its subcommands. `documented_args` holds the arguments of a documented
    /// invocation.
    pub(super) fn read(
        finder: &ScriptFinder<'_>,
        path: &str,
        text: String,
        base_command: String,
        subcommand: Option<ScriptSubcommand>,
        documented_args: &[String],
    ) -> Self {
        let command_source = subcommand
            .as_ref()
            .map_or(text.as_str(), |subcommand| function_source(&text, &subcommand.function));
        let modules = imported_module_sources(finder.root, finder.files, path, &text);
        let mut path_constants = constants(&text);
        for module in &modules {
            for (name, value) in constants(module) {
                path_constants.entry(name).or_insert(value);
            }
        }

        let mut options = match &subcommand {
            Some(subcommand) => subcommand.options.clone(),
            None => top_level_options(&text),
        };
        if options.is_empty() && subcommand.is_none() {
            options = positional_options(&text);
        }

        let passthrough_args = apply_arguments(&mut options, documented_args);
        let output_arguments = passthrough_args.windows(2).filter(|pair| {
            pair[0].strip_prefix("--").is_some_and(is_output_path_name)
                && is_plain_relative(&pair[1])
        });
        let configured_writes = output_arguments.map(|pair| normalize(&pair[1])).collect();
        let mut script = Self {
            path: path.to_owned(),
            launch_command: [vec![base_command], passthrough_args].concat().join(" "),
            literals: strings(&text).into_iter().collect(),
            writes: paths_written(command_source, &path_constants),
            reads: paths_read(command_source, &path_constants),
            indirect_writes: Vec::new(),
            configured_writes,
            text: command_source.to_owned(),
            options,
        };

        // Values from a documented invocation do not appear in the script's source, so add them.
        script.literals.extend(script.options.iter().filter_map(|option| match &option.default {
            Some(PyValue::Text(text)) if option.is_default_from_invocation => Some(text.clone()),
            _ => None,
        }));
        for module in &modules {
            script.literals.extend(strings(module));
            script.indirect_writes.extend(paths_written(module, &path_constants));
            script.reads.extend(paths_read(module, &path_constants));
        }
        // A path that is joined from several literals counts as mentioned too.
        script.literals.extend(script.reads.iter().cloned());
        script.configured_writes.extend(trainer_output_dir(command_source, &path_constants));

        let configured =
            config::read_paths(finder.root, finder.files, &script, &text, documented_args);
        script.configured_writes.extend(configured.written);
        script.indirect_writes.extend(script.configured_writes.iter().cloned());
        script.literals.extend(configured.paths);
        script
    }

    /// Returns whether a string literal names `path` or something under it.
    pub(crate) fn mentions_path(&self, path: &str) -> bool {
        self.literals
            .iter()
            .any(|text| is_within(text.trim_start_matches("./").trim_end_matches('/'), path))
    }

    /// Returns whether the script refers to the data at `path`, directly or through its partly
    /// tracked parent directory.
    pub(crate) fn references_data_path(&self, path: &str) -> bool {
        let folder = folder_of(path);
        self.mentions_path(path) || folder.contains('/') && self.mentions_path(folder)
    }

    /// Returns whether the script's source contains `word`.
    pub(crate) fn source_contains(&self, word: &str) -> bool {
        self.text.contains(word)
    }
}

/// Applies the values in `documented_args` as option defaults. If the script's options are unknown, returns
/// the arguments to pass through unchanged, such as Hydra overrides.
fn apply_arguments(options: &mut [ScriptOption], documented_args: &[String]) -> Vec<String> {
    let is_plain = |word: &str| {
        !word.is_empty()
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-./=+,:".contains(c))
    };
    if options.is_empty() {
        let are_all_plain = documented_args.iter().all(|word| is_plain(word));
        return if are_all_plain { documented_args.to_vec() } else { Vec::new() };
    }

    let mut positional_indices = options
        .iter()
        .enumerate()
        .filter(|(_, option)| option.flag.is_empty())
        .map(|(index, _)| index)
        .collect::<Vec<_>>()
        .into_iter();
    let mut words = documented_args.iter().peekable();
    while let Some(word) = words.next() {
        let (index, value) = match word.strip_prefix('-') {
            None => (positional_indices.next(), Some(word.as_str())),
            Some(_) => {
                let (flag, value) = word
                    .split_once('=')
                    .map_or((word.as_str(), None), |(flag, value)| (flag, Some(value)));
                let index = options.iter().position(|option| option.flag == flag);
                let is_switch = index.is_some_and(|index| options[index].is_switch);
                let next = || words.next_if(|next| !next.starts_with('-')).map(String::as_str);
                (index, if is_switch { None } else { value.or_else(next) })
            }
        };

        if let (Some(index), Some(value)) = (index, value.filter(|value| is_plain(value))) {
            let option = &mut options[index];
            let literal = match option.kind {
                OptionType::Int => value.parse().map(PyValue::Int).ok(),
                OptionType::Float => value.parse().map(PyValue::Float).ok(),
                OptionType::Bool => None,
                OptionType::Text => Some(PyValue::Text(value.to_owned())),
            };
            if let Some(literal) =
                literal.filter(|literal| Some(literal) != option.default.as_ref())
            {
                option.default = Some(literal);
                option.required = false;
                option.is_default_from_invocation = true;
            }
        }
    }
    Vec::new()
}

/// Returns the source of the repository modules that a script imports, transitively.
fn imported_module_sources(
    root: &Path,
    files: &RepositoryFiles,
    path: &str,
    text: &str,
) -> Vec<String> {
    let mut seen: BTreeSet<String> = BTreeSet::from([path.to_owned()]);
    let mut texts: Vec<String> = Vec::new();
    let mut pending = resolve_imported_files(files, folder_of(path), text);
    while let Some(path) = pending.pop() {
        if texts.len() == MODULES_MAX || !seen.insert(path.clone()) {
            continue;
        }
        let Some(text) = read_text(root, &path) else { continue };
        pending.extend(resolve_imported_files(files, folder_of(&path), &text));
        texts.push(text);
    }
    texts
}

/// Resolves `import a.b` and `from a import b` to repository files.
fn resolve_imported_files(files: &RepositoryFiles, folder: &str, text: &str) -> Vec<String> {
    let mut imported_files = Vec::new();
    for line in text.lines().map(str::trim_start) {
        let (module, names) = match (line.strip_prefix("import "), line.strip_prefix("from ")) {
            (Some(module), _) => (module, ""),
            (_, Some(rest)) => rest.split_once(" import ").unwrap_or((rest, "")),
            _ => continue,
        };

        let module = module.split([' ', ',', ';', '#']).next().unwrap_or_default();
        let relative = module.trim_start_matches('.');
        let mut base = folder;
        for _ in 1..module.len() - relative.len() {
            base = folder_of(base);
        }

        let path = relative.replace('.', "/");
        let names = names
            .split([',', '(', ')'])
            .map(|name| name.trim().split(' ').next().unwrap_or_default());
        for name in names.chain([""]) {
            let path = [path.as_str(), name]
                .into_iter()
                .filter(|part| !part.is_empty())
                .collect::<Vec<_>>()
                .join("/");
            let candidates =
                [base, "", "src"].map(|source| join_path(source, &format!("{path}.py")));
            imported_files.extend(candidates.into_iter().find(|path| files.has(path)));
        }
    }
    imported_files
}

/// Returns the paths passed to calls that read a file.
fn paths_read(text: &str, path_constants: &BTreeMap<String, String>) -> Vec<String> {
    let calls = calls(text);
    let paths = calls.iter().filter_map(|call| {
        let is_read = match call.method() {
            "open" => !opens_to_write(call),
            "load"
            | "loadtxt"
            | "memmap"
            | "genfromtxt"
            | "load_dataset"
            | "load_model"
            | "from_pretrained"
            | "load_from_checkpoint" => true,
            "read_text" | "read_bytes" => return receiver_path(call, path_constants),
            method => method.starts_with("read_"),
        };
        let first = call.positional.first().and_then(|first| evaluate_path(first, path_constants));
        is_read.then(|| first.or_else(|| receiver_path(call, path_constants))).flatten()
    });
    paths.collect()
}

/// Returns the relative paths passed to calls that write a file.
fn paths_written(text: &str, path_constants: &BTreeMap<String, String>) -> Vec<String> {
    let mut paths = Vec::new();
    for call in calls(text) {
        let second = || call.positional.get(1);
        let argument = match call.method() {
            // `dump(object, path)`, `torch.save(object, path)`
            "dump" => second().or(call.keyword("filename")),
            "save" if call.name.contains("torch") => second(),
            "save" | "save_model" | "save_pretrained" | "save_weights" | "save_checkpoint"
            | "to_csv" | "to_json" | "to_parquet" | "savez" | "savetxt" | "write_csv"
            | "write_ndjson" => call.positional.first(),
            // `pickle.dump(model, open("model.pkl", "wb"))`,
            // `json.dump(…, open("metrics.json", "w"))`
            "open" if opens_to_write(&call) => call.positional.first(),
            _ => None,
        };

        let written = match call.method() {
            "write_text" | "write_bytes" => receiver_path(&call, path_constants),
            "open" if opens_to_write(&call) && call.receiver.is_some() => {
                receiver_path(&call, path_constants)
            }
            _ => argument.and_then(|argument| evaluate_path(argument, path_constants)),
        };
        if let Some(path) =
            written.filter(|path| is_plain_relative(path)).map(|path| normalize(&path))
            && !paths.contains(&path)
        {
            paths.push(path);
        }
    }
    paths
}

/// Returns the `output_dir` of a Hugging Face Trainer.
fn trainer_output_dir(text: &str, path_constants: &BTreeMap<String, String>) -> Option<String> {
    let call = calls(text).into_iter().find(|call| {
        call.method().ends_with("TrainingArguments")
            || matches!(call.method(), "SFTConfig" | "DPOConfig" | "GRPOConfig")
    })?;
    let path =
        evaluate_path(call.keyword("output_dir").or(call.positional.first())?, path_constants)?;
    is_plain_relative(&path).then(|| normalize(&path))
}

/// Returns the path that a method is called on, as in `Path("x").open()` or `OUT.write_text(…)`.
fn receiver_path(call: &PyCall, path_constants: &BTreeMap<String, String>) -> Option<String> {
    let variable =
        call.name.rsplit_once('.').and_then(|(variable, _)| path_constants.get(variable).cloned());
    variable.or_else(|| evaluate_path(call.receiver.as_ref()?, path_constants))
}

/// Returns whether an `open` call has a write mode. The mode is the second argument, or the first
/// for `Path.open`.
fn opens_to_write(call: &PyCall) -> bool {
    let is_builtin = call.name == "open" && call.receiver.is_none();
    let method_mode = if is_builtin { None } else { call.positional.first() };
    let mode = call.positional.get(1).or(call.keyword("mode")).or(method_mode);
    matches!(mode, Some(PyValue::Text(mode)) if mode.len() <= 3 && mode.contains(['w', 'a', 'x']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_input_and_output_paths_are_detected() {
        let text = r#"
OUT = Path("reports")
joblib.dump(model, "models/m.joblib")
torch.save(net.state_dict(), "net.pt")
pickle.dump(m, open("p.pkl", "wb"))
json.dump(metrics, open("metrics.json", mode="w"))
frame.to_csv("rows.csv", index=False)
open("data/train.csv")
np.save("/abs.npy", x)
model.save_pretrained(f"{args.out}/x")
(OUT / "m.json").write_text("all is well")
Path("log.txt").open("w")
pd.read_csv(Path("data") / "x.csv")
"#;
        let script_constants = constants(text);
        assert_eq!(
            paths_written(text, &script_constants),
            [
                "models/m.joblib",
                "net.pt",
                "p.pkl",
                "metrics.json",
                "rows.csv",
                "reports/m.json",
                "log.txt"
            ]
        );
        assert_eq!(paths_read(text, &script_constants), ["data/train.csv", "data/x.csv"]);
    }

    #[test]
    fn script_path_matching_uses_whole_components_and_relative_paths() {
        let literals = BTreeSet::from(["./data/a.csv".to_owned()]);
        let script = Script { literals, ..Script::default() };
        assert!(script.mentions_path("data") && !script.mentions_path("dat"));
        assert!(
            !is_plain_relative("../x")
                && !is_plain_relative("/x")
                && is_plain_relative("a/b-c.csv")
        );
    }

    #[test]
    fn given_arguments_become_defaults() {
        let text = "p.add_argument('data')\np.add_argument('--config', required=True)\np.add_argument('--n', type=int)\n\
                    p.add_argument('--fast', action='store_true')\n";
        let mut options = top_level_options(text);
        let given = ["--fast", "in.csv", "--config=c.yaml", "--n", "$(N)"].map(str::to_owned);
        assert!(apply_arguments(&mut options, &given).is_empty());
        let option_summaries: Vec<_> = options
            .iter()
            .filter(|o| o.is_default_from_invocation)
            .map(|o| (o.name.as_str(), o.required))
            .collect();
        assert_eq!(option_summaries, [("data", false), ("config", false)]);
        assert_eq!(apply_arguments(&mut [], &["model=resnet".to_owned()]), ["model=resnet"]);
    }
}
