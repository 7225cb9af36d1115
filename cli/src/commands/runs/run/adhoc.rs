//! Generates a single-stage pipeline for an ad hoc command.

use std::collections::BTreeSet;
use std::path::Path;

use runyard_blobs::files::{ScanLimits, scan_code};
use runyard_client::CommandContext;
use runyard_errors::{CliError, Result};
use runyard_init::AdhocSubmission;
use runyard_pipeline::Pipeline;
use runyard_proto::v1;
use runyard_text::{escape_controls, shell_quote, shell_quote_if_needed};
use runyard_types::states::RunState;
use serde_json::{Map, Value, json};

use super::{RunSourceArgs, adhoc_history, host_python, work_tree_root};
use crate::commands::pipelines::pipeline_file::DEFAULT_NAME;

/// Returns the keys of the stage that the command and its flags give.
pub(super) fn stage_keys(source: &RunSourceArgs) -> Result<Map<String, Value>> {
    let mut stage = Map::new();
    stage.insert("run".into(), json!(shell_line(&source.command)));

    let mut resources = Map::new();
    for (key, value) in [("gpu", &source.gpus), ("cpu", &source.cpus), ("memory", &source.memory)] {
        if let Some(value) = value {
            resources.insert(key.into(), scalar(value));
        }
    }
    if !resources.is_empty() {
        stage.insert("resources".into(), Value::Object(resources));
    }

    if let Some(nodes) = source.nodes {
        stage.insert("nodes".into(), json!(nodes));
    }
    if let Some(limit) = &source.stage_timeout {
        stage.insert("timeout".into(), json!(limit));
    }
    if let Some(python) = &source.python {
        stage.insert("python".into(), json!(python.display().to_string()));
    }
    if let Some(image) = &source.image {
        stage.insert("image".into(), json!(image));
    }
    let secrets = BTreeSet::from_iter(&source.secrets);
    if !secrets.is_empty() {
        stage.insert("secrets".into(), json!(secrets));
    }

    let mut inputs = Map::new();
    for input in &source.inputs {
        let (name, from) = split_assignment("--input", "NAME=SOURCE", input)?;
        if inputs.insert(name.into(), json!(from)).is_some() {
            return Err(CliError::usage(format!("two inputs are named `{name}`"))
                .help("give each --input its own name"));
        }
    }
    if !inputs.is_empty() {
        stage.insert("inputs".into(), Value::Object(inputs));
    }

    let mut variables = Map::new();
    for variable in &source.variables {
        let (name, value) = split_assignment("--env", "NAME=VALUE", variable)?;
        variables.insert(name.into(), literal_variable(value));
    }
    if !variables.is_empty() {
        stage.insert("env".into(), Value::Object(variables));
    }

    let mut outputs = Map::new();
    for output in &source.outputs {
        let (name, path) = output.split_once('=').ok_or_else(|| {
            CliError::usage(format!("--out {output} has no name")).help("use --out NAME=PATH")
        })?;
        outputs.insert(name.into(), json!({ "path": path }));
    }
    if !outputs.is_empty() {
        stage.insert("outputs".into(), Value::Object(outputs));
    }
    Ok(stage)
}

/// Returns `value` for `env:`, which would otherwise evaluate `${{ }}` in it.
fn literal_variable(value: &str) -> Value {
    json!(value.replace("${{", "${{ '$' }}{{"))
}

/// Returns the text of the pipeline file. It is written as JSON, a subset of YAML, so that no value
/// can be misinterpreted.
pub(super) fn pipeline_text(source: &RunSourceArgs, submission: &AdhocSubmission) -> String {
    let name = source.name.clone().unwrap_or_else(|| pipeline_name_for_dir(&submission.folder));
    let mut stage = submission.stage.clone();
    let mut script = shell_line(&source.command);
    if let Some(python) = &submission.python {
        stage.insert("python".into(), json!({ "venv": python.prefix }));
        script.insert_str(0, &python.import_line());
        for (name, value) in host_python::activation_variables(python) {
            if let Value::Object(variables) = stage.entry("env").or_insert(json!({})) {
                variables.entry(name).or_insert(literal_variable(&value));
            }
        }
    }

    // An ad hoc command should always run, so disable the cache.
    stage.insert("cache".into(), json!(false));
    stage.insert("run".into(), json!(script));
    // The CLI's own scripts are written for `sh`. The default shell would fail a pipe whose reader
    // exits early.
    if source.is_builtin_script {
        stage.insert("shell".into(), json!("sh"));
    }

    let mut file =
        json!({ "version": Pipeline::LATEST_VERSION, "name": name, "stages": { "main": stage } });
    if let Some(secrets) = submission.stage.get("secrets") {
        file["secrets"] = secrets.clone();
    }
    format!("{file:#}\n")
}

/// If `run` is a failed ad hoc command of this host, names the ignored files and the credentials
/// that it lacked.
pub(crate) fn note_ignored_files(env: &CommandContext, run: &v1::Run) {
    if run.state != RunState::Failed {
        return;
    }
    let Some(AdhocSubmission { folder, stage, .. }) = adhoc_history::load(env, &run.uid) else {
        return;
    };
    let Ok(code) = scan_code(&folder, ScanLimits::default()) else { return };

    let values = |key| stage.get(key).and_then(Value::as_object).into_iter().flat_map(Map::values);
    let outputs = values("outputs").filter_map(|output| output["path"].as_str());
    let inputs = values("inputs").filter_map(|input| input.as_str()?.strip_prefix("file:"));
    let declared = outputs.chain(inputs).map(|path| Path::new(path.trim_start_matches("./")));
    let credentials = code.withheld_credentials_warning();
    let notes = code.git_ignored.failure_notes(&Vec::from_iter(declared));
    for note in notes.into_iter().chain(credentials) {
        env.printer.note(&format!("note: {}", escape_controls(&note)));
    }
}

/// If `run` is an ad hoc command that had no environment and did not find a program, names `--python`.
pub(super) fn note_missing_environment(env: &CommandContext, run: &v1::Run) {
    const COMMAND_NOT_FOUND: u8 = 127;
    if super::remote_exit_code(run) != Some(COMMAND_NOT_FOUND) {
        return;
    }
    let Some(AdhocSubmission { stage, python: None, .. }) = adhoc_history::load(env, &run.uid)
    else {
        return;
    };
    if stage.contains_key("python") || stage.contains_key("image") {
        return;
    }
    let remedy = if env.is_workstation() {
        "activate one, or name it with `--python DIR` before `--`"
    } else {
        "add `--python requirements.txt` before `--`"
    };
    env.printer.note(&format!(
        "note: the command had no Python environment; if it lacks `python` or a package's program, {remedy}"
    ));
}

/// After an ad hoc run, suggests making a pipeline of it. If it ran in a subdirectory of a repository,
/// also says how to give it the rest.
pub(super) async fn suggest_next_command(env: &CommandContext, run: &v1::Run) {
    let Some(AdhocSubmission { folder, stage, .. }) = adhoc_history::load(env, &run.uid) else {
        return;
    };
    if let Some(root) = work_tree_root(&folder).await.filter(|root| *root != folder)
        && let Ok(inner) = folder.strip_prefix(&root)
        && let Some(Value::String(command)) = stage.get("run")
    {
        let inner = shell_quote_if_needed(&inner.to_string_lossy());
        env.printer.note(&escape_controls(&format!(
            "note: the run had only the directory {inner}; if it reads or writes `../`, start it in \
             {} with `runyard run -- {}`",
            root.display(),
            shell_quote(&format!("cd {inner} && {command}"))
        )));
    }
    if run.state == RunState::Succeeded && !folder.join(DEFAULT_NAME).exists() {
        let name = escape_controls(&run.name);
        env.printer.note("to judge and deploy the model too, add `--serve 'SERVER COMMAND' --test-data PATH` to:");
        env.printer.suggest_command(&format!("runyard init --from-run {name}"));
    }
}

/// Splits the value of `flag`, which must have the given `form`, at its first `=`.
fn split_assignment<'a>(flag: &str, form: &str, text: &'a str) -> Result<(&'a str, &'a str)> {
    text.split_once('=').ok_or_else(|| {
        CliError::usage(format!("{flag} {text} has no `=`")).help(format!("use {flag} {form}"))
    })
}

/// Returns `text` as a number if it is an unsigned integer, because `2` and `"2"` differ in YAML.
fn scalar(text: &str) -> Value {
    match text.parse::<u64>() {
        Ok(number) => json!(number),
        Err(_) => json!(text),
    }
}

/// Derives a valid pipeline name from a directory's name.
pub(crate) fn pipeline_name_for_dir(folder: &Path) -> String {
    let name = folder.file_name().unwrap_or_default().to_string_lossy().to_ascii_lowercase();
    let sanitized: String = name
        .chars()
        .map(|c| if c.is_ascii_alphanumeric() || c == '_' { c } else { '-' })
        .take(40)
        .collect();
    let sanitized = sanitized.trim_matches(['-', '_']);
    if sanitized.is_empty() { "run".into() } else { sanitized.to_owned() }
}

/// Joins arguments into a shell command line, quoted so that each reaches the command unchanged.
pub(crate) fn shell_line(arguments: &[String]) -> String {
    // A single argument is already a shell command line, as in `-- 'a | b'`.
    if let [line] = arguments {
        return line.clone();
    }

    // Unlike `shell_quote_if_needed`, this quotes non-ASCII letters: the line is part of the
    // submitted pipeline, whose text must not change between releases.
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-./:=@%+,".contains(c);
    let quoted = arguments.iter().map(|argument| {
        if !argument.is_empty() && argument.chars().all(is_plain) {
            argument.clone()
        } else {
            shell_quote(argument)
        }
    });
    quoted.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct SourceParser {
        #[command(flatten)]
        source: RunSourceArgs,
    }

    fn pipeline_text(source: &RunSourceArgs, folder: &Path) -> Result<String> {
        let (folder, stage) = (folder.to_owned(), stage_keys(source)?);
        Ok(super::pipeline_text(source, &AdhocSubmission { folder, stage, python: None }))
    }

    fn written(arguments: &[&str]) -> String {
        let line = SourceParser::try_parse_from([&["run"], arguments].concat()).expect("parses");
        pipeline_text(&line.source, Path::new("/home/me/My Project!")).expect("is written")
    }

    #[test]
    fn a_command_becomes_a_pipeline_that_parses() {
        let text = written(&[
            "--gpus",
            "2",
            "--cpus",
            "8",
            "--memory",
            "32GB",
            "--nodes",
            "2",
            "--out",
            "model=out",
            "--",
            "python3",
            "train.py",
            "--note",
            "it's 5 > 4; $HOME",
        ]);
        let parsed = runyard_pipeline::parse("(command)", &text).expect("parses");
        let stage = &parsed.pipeline.stages[0];
        assert_eq!(parsed.pipeline.name.as_str(), "my-project");
        assert_eq!(stage.run.as_deref(), Some(r"python3 train.py --note 'it'\''s 5 > 4; $HOME'"));
        assert_eq!((stage.resources.gpu.count, stage.nodes, stage.cache), (2, 2, false));
        assert_eq!(stage.resources.cpu.get(), 8_000);
    }

    #[test]
    fn a_command_follows_the_rules_of_a_stage() {
        let command = "source env.sh && train | tee log";
        let parsed = runyard_pipeline::parse("(command)", &written(&["--", command]));
        let pipeline = parsed.expect("parses").pipeline;
        let stage = &pipeline.stages[0];
        assert_eq!(pipeline.version, Pipeline::LATEST_VERSION);
        assert_eq!((stage.run.as_deref(), stage.shell.as_deref()), (Some(command), None));
    }

    #[test]
    fn a_command_takes_inputs_an_image_variables_and_secrets() {
        let flags = "--input data=dataset://digits --image python:3.12 --env A=1=2 --env A=no \
                     --secret HF_TOKEN --secret HF_TOKEN -- true";
        let text = written(&flags.split(' ').collect::<Vec<_>>());
        let parsed = runyard_pipeline::parse("(command)", &text).expect("parses");
        let stage = &parsed.pipeline.stages[0];
        assert_eq!((stage.inputs.len(), stage.secrets.len()), (1, 1));
        assert!(stage.image.is_some());
        assert_eq!(stage.env["A"], "no");

        for bad in [&["--input", "data"][..], &["--env", "A"], &["--input=a=x", "--input=a=y"]] {
            let line = SourceParser::try_parse_from([&["run"], bad, &["--", "true"]].concat());
            assert!(
                pipeline_text(&line.expect("parses").source, Path::new("/x")).is_err(),
                "{bad:?}"
            );
        }
        for bad in [&["run", "--env", "A=1"][..], &["run", "-f", "x.yaml", "--image", "x"]] {
            assert!(SourceParser::try_parse_from(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn a_script_may_have_a_time_limit() {
        let source = RunSourceArgs {
            command: vec!["true".into()],
            stage_timeout: Some("2h".into()),
            ..RunSourceArgs::default()
        };
        let text = pipeline_text(&source, Path::new("/x/y")).expect("is written");
        let parsed = runyard_pipeline::parse("(command)", &text).expect("parses");
        assert_eq!(parsed.pipeline.stages[0].timeout.map(|limit| limit.0), Some(7_200_000));
    }

    #[test]
    fn gpus_may_name_a_model() {
        let parsed = runyard_pipeline::parse(
            "(command)",
            &written(&["--gpus", "H100:4", "--", "true", "x"]),
        );
        let gpu = parsed.expect("parses").pipeline.stages[0].resources.gpu.clone();
        assert_eq!((gpu.count, gpu.models), (4, vec!["H100".to_owned()]));
    }

    #[test]
    fn one_argument_is_a_line_of_shell() {
        assert_eq!(shell_line(&["echo a | wc".into()]), "echo a | wc");
        assert_eq!(shell_line(&["echo".into(), "".into()]), "echo ''");
    }

    #[test]
    fn unusual_directory_names_yield_valid_pipeline_names() {
        for (folder, name) in [("/", "run"), ("/a/..", "run"), ("/x/Été 2", "t--2"), ("/_", "run")]
        {
            assert_eq!(pipeline_name_for_dir(Path::new(folder)), name, "{folder}");
        }
    }
}
