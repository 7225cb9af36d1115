//! Generates the stages after the training: the evaluation, the gate and the deployment.

use std::collections::BTreeSet;

use runyard_examples::EXAMPLES_VARIABLE;
use runyard_pipeline::{PathPatterns, PatternDialect};
use serde_json::Value;

use super::super::yaml::{self, comment_out};
use super::inputs::hub_models;
use super::outputs::DeclaredOutputs;
use super::paths::file_name;
use super::server::gpu_like_training;
use super::test_data::{TestParts, TestStages, examples_block};
use super::{EXAMPLE_TEST_DATA, TRAIN_STAGE, flow};
use crate::gap::PipelineGap;
use crate::job::Job;
use crate::observed::{ObservedPython, ObservedRun};
use crate::release_options::{EVALUATION_SCRIPT_NAME as SCRIPT, ReleaseOptions, Scoring};

pub(super) const SERVE_STAGE: &str = "serve";
/// A wider pattern would also match source code and data, because `*` matches `/`.
const README_PATTERN: &str = "**/{README,readme}.{md,rst,txt}";
const EXAMPLE_SERVER: &str = "uvicorn app:app --host $HOST --port $PORT";
/// Lets a server with a GPU take turns with the training, also on a host with only one.
const YIELDING_REPLICAS: &str = "      # Stays loaded until other work needs its GPU. Requests then wait.\n      \
    replicas: { min: 0, max: 1, target-concurrency: 8, scale-down-after: never }\n";

/// What the stages after the training are made from.
pub(super) struct ReleaseStages<'a> {
    /// The name of the pipeline, its model and its deployment.
    pub(super) name: &'a str,
    pub(super) run: &'a ObservedRun,
    pub(super) options: &'a ReleaseOptions,
    pub(super) outputs: &'a DeclaredOutputs,
    /// That of the options, or else an example.
    pub(super) test: &'a TestStages<'a>,
    pub(super) holdout: Option<&'a TestStages<'a>>,
    /// The command of `--serve` and its secrets.
    pub(super) server: &'a Job,
    pub(super) server_gaps: &'a [PipelineGap],
}

/// Returns the patterns for the READMEs: the usual names, and the others that the run had.
fn readme_patterns(run: &ObservedRun) -> Vec<String> {
    let usual = PathPatterns::lenient(PatternDialect::Code, &[README_PATTERN]);
    let others = run.code_files.iter().filter(|file| {
        let name = file_name(file).to_ascii_lowercase();
        let is_document = [".md", ".markdown", ".rst", ".adoc"].iter().any(|it| name.ends_with(it));
        (name == "readme" || name.starts_with("readme") && is_document) && !usual.matches(file)
    });
    let others = BTreeSet::from_iter(others.map(|file| format!("**/{}", literal(file_name(file)))));
    [README_PATTERN.to_owned()].into_iter().chain(others).collect()
}

/// Returns a pattern of `code:` that matches only `path`.
fn literal(path: &str) -> String {
    let escaped = |c: char| if "*?[]{}\\!".contains(c) { format!("\\{c}") } else { c.to_string() };
    path.chars().map(escaped).collect()
}

impl ReleaseStages<'_> {
    /// Formats the stages. Those for which the options are missing are comments.
    pub(super) fn text(&self) -> String {
        let mut judged = self.evaluation(self.test, self.holdout);
        if let Some(holdout) = self.holdout {
            judged += &(self.evaluation(holdout, Some(self.test)) + &self.holdout_gate(holdout));
        }
        let (judged, served) = (judged + &self.gate(), self.deployment());
        let command =
            format!("runyard init --from-run {} --force", yaml::comment_text(&self.run.name));
        match (&self.options.test_data, &self.options.serve) {
            (Some(_), Some(_)) => judged + &served,
            (Some(_), None) => format!(
                "{judged}\n  # To judge the model through its server and deploy it, repeat `runyard init` with \
                 --force and --serve.\n{}",
                comment_out(served.trim_start_matches('\n'))
            ),
            (None, _) => format!(
                "\n  # To judge and deploy the model, let this command write {SCRIPT} and the stages below:\n  \
                 #   {command} --serve '{EXAMPLE_SERVER}' --test-data {EXAMPLE_TEST_DATA}\n{}",
                comment_out(&(judged + &served))
            ),
        }
    }

    fn evaluation(&self, test: &TestStages<'_>, other: Option<&TestStages<'_>>) -> String {
        let has_server = self.options.serve.is_some() || self.options.test_data.is_none();
        let TestParts { files, inputs, .. } = &test.parts;
        let files: Vec<String> =
            std::iter::once(SCRIPT.to_owned()).chain(files.iter().map(|it| literal(it))).collect();
        let files = yaml::list(&files);

        let mut text = format!("\n  {}:\n", test.evaluation);
        text.extend(test.gaps.iter().map(|gap| gap.todo_comment(4)));
        text += &format!("    evaluates: {{ model: {} }}\n", self.model_output());
        let mut all_inputs = inputs.clone();
        if !has_server {
            let mut taken = BTreeSet::from(["MODEL", "TEST"].map(str::to_owned));
            let models = hub_models(self.run, &mut taken).into_iter();
            all_inputs.extend(models.map(|(name, source)| (yaml::string(&name), flow(&source))));
        }
        if !all_inputs.is_empty() {
            text += "    inputs:\n";
            text.extend(all_inputs.iter().map(|(name, input)| format!("      {name}: {input}\n")));
        }
        if has_server {
            text += &format!(
                "    server: {SERVE_STAGE}    # started privately, with the new model and with the champion\n"
            );
            text += &format!("    code: {files}    # add other files that the script reads\n");
        } else {
            let names: Vec<String> = inputs.iter().map(|(name, _)| name.clone()).collect();
            let inputs = if names.is_empty() {
                String::new()
            } else {
                format!("inputs: {}, ", yaml::list(&names))
            };
            text += &self.model_dir_line();
            text += &format!(
                "    test: {{ {inputs}files: {files} }}    # the same for the new model and the champion\n"
            );
            // The other test's files would count as part of the model.
            let mut excluded = readme_patterns(self.run);
            excluded.extend(
                other.iter().flat_map(|it| it.files_missing_in(test)).map(|it| literal(&it)),
            );
            text += &format!("    code-exclude: {}\n", yaml::list(&excluded));
            if let Some(resources) = self.run.submission.stage.get("resources") {
                text += &format!("    resources: {}\n", flow(resources));
            }
        }
        text += &examples_block(&test.data.examples, self.options.scoring.metric.name());

        // Only a script that does no more than ask a server needs none of the project's packages.
        let only_asks = has_server && self.options.functions().count() == 1;
        let (needs_uv, import_line) = (self.uses_uv() && !only_asks, self.import_line());
        if !needs_uv && import_line.is_empty() {
            return text;
        }
        let python = if needs_uv { "uv run python" } else { "python3" };
        let command = format!("{import_line}{python} \"${EXAMPLES_VARIABLE}\" {SCRIPT}");
        text + &format!("    run: {}\n", yaml::script(&command, 6))
    }

    fn gate(&self) -> String {
        // With a second evaluation, each gate must name its own.
        let results = match self.holdout {
            Some(_) => format!("      results: {}\n", self.test.evaluation),
            None => String::new(),
        };
        format!(
            "\n  # Promotes a model that meets the bound, and is at most the margin worse than the champion.\n  \
             {}:\n    gate:\n{results}{}      promote: {{ to: {} }}\n",
            self.test.gate,
            self.checks(),
            self.alias()
        )
    }

    fn holdout_gate(&self, TestStages { evaluation, gate, .. }: &TestStages<'_>) -> String {
        format!(
            "\n  # Pull requests skip this test, and its reports show no examples, so it wears out more slowly.\n  \
             {gate}:\n    gate:\n      results: {evaluation}\n      holdout: true\n{}",
            self.checks()
        )
    }

    fn checks(&self) -> String {
        let Scoring { metric, bound, margin } = &self.options.scoring;
        let check = yaml::identifier(metric.name(), "score");
        let (goal, key) = if metric.lower_is_better() { ("min", "max") } else { ("max", "min") };

        let mut keys = String::new();
        if check != metric.name() {
            keys += &format!("metric: {}, ", yaml::string(metric.name()));
        }
        if metric.contradicts_name() {
            keys += &format!("goal: {goal}, ");
        }
        let check = yaml::string(&check);
        format!("      checks: {{ {check}: {{ {keys}{key}: {bound}, margin: {margin} }} }}\n")
    }

    fn deployment(&self) -> String {
        let mut text = format!("\n  {SERVE_STAGE}:\n");
        text.extend(self.server_gaps.iter().map(|gap| gap.todo_comment(4)));
        text += &self.model_dir_line();
        let excluded = [readme_patterns(self.run), vec![SCRIPT.to_owned()]].concat();
        text += &format!("    code-exclude: {}\n", yaml::list(&excluded));
        let models = hub_models(self.run, &mut BTreeSet::from(["MODEL".to_owned()]));
        if !models.is_empty() {
            text += &format!("    inputs: {}\n", flow(&models.into()));
            text += "    env: { HF_HUB_OFFLINE: \"1\" }    # so only these commits are loaded; list any other Hub model too\n";
        }
        if !self.server.secrets.is_empty() {
            text += &format!("    secrets: {}\n", yaml::list(&self.server.secrets));
        }
        let mut replicas = "";
        if !self.options.serves_on_cpu
            && let Some(gpu) = gpu_like_training(self.run)
        {
            text += &format!("    resources: {{ gpu: {} }}\n", flow(&gpu));
            replicas = YIELDING_REPLICAS;
        }

        let command = if self.options.serve.is_some() { &self.server.run } else { EXAMPLE_SERVER };
        text + &format!(
            "    deploy:\n      name: {}\n      model: {}\n      run: {}\n      \
             ready: {{ status: any }}    # or the path of a health check, such as /health\n{replicas}",
            yaml::string(self.name),
            self.alias(),
            yaml::script(&(self.import_line() + command), 8)
        )
    }

    fn alias(&self) -> String {
        format!("{}@champion", self.name)
    }

    fn model_output(&self) -> String {
        let name = self.outputs.model.as_ref().map_or("model", |model| &model.output);
        format!("{TRAIN_STAGE}.{name}")
    }

    fn model_dir_line(&self) -> String {
        let Some(dir) = self.outputs.model.as_ref().and_then(|model| model.dir.as_deref()) else {
            return String::new();
        };
        format!("    model-dir: {}    # where training saved the model\n", yaml::string(dir))
    }

    fn import_line(&self) -> String {
        self.run.submission.python.as_ref().map(ObservedPython::import_line).unwrap_or_default()
    }

    /// Returns whether the training's command gets its packages from uv, and not from `python:`.
    fn uses_uv(&self) -> bool {
        let command = self.run.submission.stage.get("run").and_then(Value::as_str);
        self.run.submission.python.is_none() && command.is_some_and(|it| it.contains("uv run "))
    }
}
