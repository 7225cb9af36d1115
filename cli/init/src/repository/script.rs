//! Statically analyses a script and the repository modules that it imports.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::config;
use super::data::within;
use super::files::{RepositoryFiles, folder_of, joined};
use super::find::ScriptFinder;
use crate::argv::arguments;
use crate::options::{OptionType, ScriptOption};
use crate::paths::is_relative;
use crate::python::{PyCall, PyValue, calls, constants, path, strings};
use crate::role::is_output_option_name;
use crate::saving::trainer_output_dir;
use crate::subcommands::{ScriptSubcommand, body, top_level_options};

/// The result of analysing a script.
#[derive(Debug, Clone, Default)]
pub(crate) struct Script {
    /// The script's path, relative to the repository.
    pub(crate) path: String,
    /// The command that starts the script, without options: `python -m churn.train`.
    pub(crate) launch: String,
    pub(crate) options: Vec<ScriptOption>,
    /// String literals, which are searched for paths.
    pub(crate) literals: BTreeSet<String>,
    /// Relative paths that the script is known to write.
    pub(crate) writes: Vec<String>,
    /// Relative paths written indirectly: by imported repository modules, or as named in the
    /// script's configuration.
    pub(crate) lent: Vec<String>,
    /// Paths that the script is known to read.
    pub(crate) reads: Vec<String>,
    pub(crate) text: String,
}

/// Scripts larger than this many bytes are not read.
const SCRIPT_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of repository modules read for one script.
const MODULES_MAX: usize = 40;

/// Reads a repository file. Returns `None` if it is unreadable or too large.
pub(crate) fn read_text(root: &Path, path: &str) -> Option<String> {
    let full = root.join(path);
    let small = full.metadata().is_ok_and(|m| m.is_file() && m.len() <= SCRIPT_BYTES_MAX);
    let bytes = small.then(|| fs_err::read(&full).ok()).flatten()?;
    Some(String::from_utf8_lossy(&bytes).into())
}

impl Script {
    /// Analyses a script, or one of its subcommands. `given` holds the arguments of a documented
    /// invocation. If that is only an example, they just fill in the required options.
    pub(super) fn read(
        search: &ScriptFinder<'_>,
        path: &str,
        text: String,
        launch: String,
        command: Option<ScriptSubcommand>,
        given: &[String],
        is_example: bool,
    ) -> Self {
        let own = command.as_ref().map_or(text.as_str(), |command| body(&text, &command.function));
        let modules = modules(search.root, search.files, path, &text);
        let mut known = constants(&text);
        for module in &modules {
            for (name, value) in constants(module) {
                known.entry(name).or_insert(value);
            }
        }
        let mut options = match &command {
            Some(command) => command.options.clone(),
            None => top_level_options(&text),
        };
        if options.is_empty() && command.is_none() {
            options = arguments(&text);
        }
        let declared = options.clone();
        let mut rest = tell(&mut options, given);
        if is_example {
            rest.clear();
            for (option, declared) in options.iter_mut().zip(declared).filter(|(_, d)| !d.required)
            {
                *option = declared;
            }
        }
        let given = if is_example { &[] } else { given };
        let places = rest.windows(2).filter(|pair| {
            pair[0].strip_prefix("--").is_some_and(is_output_option_name) && is_relative(&pair[1])
        });
        let lent = places.map(|pair| pair[1].clone()).collect();
        let mut script = Self {
            path: path.to_owned(),
            launch: [vec![launch], rest].concat().join(" "),
            literals: strings(&text).into_iter().collect(),
            writes: writes(own, &known),
            reads: reads(own, &known),
            lent,
            text: own.to_owned(),
            options,
        };
        // Values from a documented invocation do not appear in the script's source, so add them.
        script.literals.extend(script.options.iter().filter_map(|option| match &option.default {
            Some(PyValue::Text(text)) if option.told => Some(text.clone()),
            _ => None,
        }));
        for module in &modules {
            script.literals.extend(strings(module));
            script.lent.extend(writes(module, &known));
            script.reads.extend(reads(module, &known));
        }
        // A path that is joined from several literals counts as mentioned too.
        script.literals.extend(script.reads.iter().cloned());
        script.lent.extend(trainer_output_dir(own));
        let configured = config::of(search.root, search.files, &script, &text, given);
        script.lent.extend(configured.written);
        script.literals.extend(configured.paths);
        script
    }

    /// Returns whether a string literal names `path` or something under it.
    pub(crate) fn mentions(&self, path: &str) -> bool {
        self.literals
            .iter()
            .any(|text| within(text.trim_start_matches("./").trim_end_matches('/'), path))
    }

    /// Returns whether the script refers to the data at `path`, directly or through its partly
    /// tracked parent directory.
    pub(crate) fn references_data_path(&self, path: &str) -> bool {
        let folder = folder_of(path);
        self.mentions(path) || folder.contains('/') && self.mentions(folder)
    }

    /// Returns whether the script's source contains `word`.
    pub(crate) fn has(&self, word: &str) -> bool {
        self.text.contains(word)
    }
}

/// Applies the values in `given` as option defaults. If the script's options are unknown, returns
/// the arguments to pass through unchanged, such as Hydra overrides.
fn tell(options: &mut [ScriptOption], given: &[String]) -> Vec<String> {
    let tame = |word: &str| {
        !word.is_empty()
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-./=+,:".contains(c))
    };
    if options.is_empty() {
        let all = given.iter().all(|word| tame(word));
        return if all { given.to_vec() } else { Vec::new() };
    }
    let mut places = options
        .iter()
        .enumerate()
        .filter(|(_, o)| o.flag.is_empty())
        .map(|(at, _)| at)
        .collect::<Vec<_>>()
        .into_iter();
    let mut words = given.iter().peekable();
    while let Some(word) = words.next() {
        let (at, value) = match word.strip_prefix('-') {
            None => (places.next(), Some(word.as_str())),
            Some(_) => {
                let (flag, value) =
                    word.split_once('=').map_or((word.as_str(), None), |(f, v)| (f, Some(v)));
                let at = options.iter().position(|option| option.flag == flag);
                let switch = at.is_some_and(|at| options[at].switch);
                let next = || words.next_if(|next| !next.starts_with('-')).map(String::as_str);
                (at, if switch { None } else { value.or_else(next) })
            }
        };
        if let (Some(at), Some(value)) = (at, value.filter(|value| tame(value))) {
            let option = &mut options[at];
            let literal = match option.kind {
                OptionType::Int => value.parse().map(PyValue::Int).ok(),
                OptionType::Float => value.parse().map(PyValue::Float).ok(),
                OptionType::Bool => None,
                OptionType::Text => Some(PyValue::Text(value.to_owned())),
            };
            if let Some(literal) =
                literal.filter(|literal| Some(literal) != option.default.as_ref())
            {
                (option.default, option.required, option.told) = (Some(literal), false, true);
            }
        }
    }
    Vec::new()
}

/// Returns the source of the repository modules that a script imports, transitively.
fn modules(root: &Path, files: &RepositoryFiles, path: &str, text: &str) -> Vec<String> {
    let mut seen: BTreeSet<String> = BTreeSet::from([path.to_owned()]);
    let mut texts: Vec<String> = Vec::new();
    let mut todo = resolve_imported_files(files, folder_of(path), text);
    while let Some(path) = todo.pop() {
        if texts.len() == MODULES_MAX || !seen.insert(path.clone()) {
            continue;
        }
        let Some(text) = read_text(root, &path) else { continue };
        todo.extend(resolve_imported_files(files, folder_of(&path), &text));
        texts.push(text);
    }
    texts
}

/// Resolves `import a.b` and `from a import b` to repository files.
fn resolve_imported_files(files: &RepositoryFiles, folder: &str, text: &str) -> Vec<String> {
    let mut found = Vec::new();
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
            let candidates = [base, "", "src"].map(|source| joined(source, &format!("{path}.py")));
            found.extend(candidates.into_iter().find(|path| files.has(path)));
        }
    }
    found
}

/// Returns the paths passed to calls that read a file.
fn reads(text: &str, known: &BTreeMap<String, String>) -> Vec<String> {
    let calls = calls(text);
    let read = calls.iter().filter_map(|call| {
        let reads = match call.method() {
            "open" => !opens_to_write(call),
            "load"
            | "loadtxt"
            | "memmap"
            | "genfromtxt"
            | "load_dataset"
            | "load_model"
            | "from_pretrained"
            | "load_from_checkpoint" => true,
            "read_text" | "read_bytes" => return receiver(call, known),
            method => method.starts_with("read_"),
        };
        let first = call.positional.first().and_then(|first| path(first, known));
        reads.then(|| first.or_else(|| receiver(call, known))).flatten()
    });
    read.collect()
}

/// Returns the relative paths passed to calls that write a file.
fn writes(text: &str, known: &BTreeMap<String, String>) -> Vec<String> {
    let mut paths = Vec::new();
    for call in calls(text) {
        let second = || call.positional.get(1);
        let argument = match call.method() {
            // `dump(object, path)`, `torch.save(object, path)`
            "dump" => second().or(call.keyword("filename")),
            "save" if call.name.contains("torch") || call.positional.len() > 1 => second(),
            "save" | "save_model" | "save_pretrained" | "save_weights" | "save_checkpoint"
            | "to_csv" | "to_json" | "to_parquet" | "savez" | "savetxt" | "write_csv"
            | "write_ndjson" => call.positional.first(),
            // `pickle.dump(model, open("model.pkl", "wb"))`,
            // `json.dump(…, open("metrics.json", "w"))`
            "open" if opens_to_write(&call) => call.positional.first(),
            _ => None,
        };
        let written = match call.method() {
            "write_text" | "write_bytes" => receiver(&call, known),
            "open" if opens_to_write(&call) && call.receiver.is_some() => receiver(&call, known),
            _ => argument.and_then(|argument| path(argument, known)),
        };
        if let Some(path) = written
            && is_relative(&path)
            && !paths.contains(&path)
        {
            paths.push(path);
        }
    }
    paths
}

/// Returns the path that a method is called on, as in `Path("x").open()` or `OUT.write_text(…)`.
fn receiver(call: &PyCall, known: &BTreeMap<String, String>) -> Option<String> {
    let variable =
        call.name.rsplit_once('.').and_then(|(variable, _)| known.get(variable).cloned());
    variable.or_else(|| path(call.receiver.as_ref()?, known))
}

/// Returns whether an `open` call has a write mode. The mode is the second argument, or the first
/// for `Path.open`.
fn opens_to_write(call: &PyCall) -> bool {
    let mode = call.positional.get(1).or(call.keyword("mode")).or(
        match call.name == "open" && call.receiver.is_none() {
            true => None,
            false => call.positional.first(),
        },
    );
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
        let known = constants(text);
        assert_eq!(
            writes(text, &known),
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
        assert_eq!(reads(text, &known), ["data/train.csv", "data/x.csv"]);
    }

    #[test]
    fn script_path_matching_uses_whole_components_and_relative_paths() {
        let literals = BTreeSet::from(["./data/a.csv".to_owned()]);
        let script = Script { literals, ..Script::default() };
        assert!(script.mentions("data") && !script.mentions("dat"));
        assert!(!is_relative("../x") && !is_relative("/x") && is_relative("a/b-c.csv"));
    }

    #[test]
    fn given_arguments_become_defaults() {
        let text = "p.add_argument('data')\np.add_argument('--config', required=True)\np.add_argument('--n', type=int)\n\
                    p.add_argument('--fast', action='store_true')\n";
        let mut options = top_level_options(text);
        let given = ["--fast", "in.csv", "--config=c.yaml", "--n", "$(N)"].map(str::to_owned);
        assert!(tell(&mut options, &given).is_empty());
        let told: Vec<_> =
            options.iter().filter(|o| o.told).map(|o| (o.name.as_str(), o.required)).collect();
        assert_eq!(told, [("data", false), ("config", false)]);
        assert_eq!(tell(&mut [], &["model=resnet".to_owned()]), ["model=resnet"]);
    }
}
