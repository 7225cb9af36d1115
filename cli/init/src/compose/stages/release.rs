//! Generates the `gate` and `serve` stages.

use super::super::yaml;
use super::metric;
use super::{DEFAULT_MODEL_DIR, PipelineComposer, ResultsFormat, STAGE_INDENT, comment_out};
use crate::repository::Script;
use crate::role::{OptionRole, WRITES_NO_MODEL, role};

impl PipelineComposer<'_> {
    pub(super) fn write_gate(&mut self) {
        let name = self.name;
        self.current_stage = "gate";

        let chosen_metric = metric::choose(self.repository, self.results_format);
        let metric = chosen_metric.unwrap_or("accuracy");
        let checks = metric::format_check(metric, self.results_format);
        let against = match self.results_format {
            // Aggregate metrics cannot be compared with the champion's.
            ResultsFormat::Flat => String::new(),
            _ => crate::release_options::comparison_lines(
                &format!("{name}@champion"),
                metric::placeholders(metric).1,
            ),
        };
        let gate = format!(
            "  gate:\n    gate:\n      results: eval\n{against}      checks:\n        {checks}\n      \
             promote: {{ model: train.model, to: {name}@champion }}\n"
        );

        self.write_line("\n  # Promotes a model that meets the bounds and is no worse than the champion on the same \
             examples.");
        self.has_gate = self.results_format != ResultsFormat::Nothing && chosen_metric.is_some();
        match (self.results_format, chosen_metric) {
// The `TODO` in the `eval` stage already says what to do.
            (ResultsFormat::Nothing, _) => {}
            (_, None) => self.add_todo(
                STAGE_INDENT,
                "cannot determine which metrics the results have: list them with `runyard results check \
                 FILE`, set the check to one of them, then uncomment the gate",
            ),
            (_, Some(metric)) => self.add_todo(
                STAGE_INDENT,
                &format!(
                    "the bounds on `{metric}` are placeholders: set the value that a model must reach{}",
                    if against.is_empty() { "" } else { ", and how much worse than the champion it may be" }
                ),
            ),
        }
        self.text.push_str(&if self.has_gate { gate } else { comment_out(&gate) });
    }

    pub(super) fn write_serve(&mut self, script: &Script) {
        let name = self.name;
        self.current_stage = "serve";

        // What an option means depends on whether its script writes a model. A server only reads
        // one.
        let has_option = |option_role| {
            script.options.iter().any(|option| role(option, WRITES_NO_MODEL) == option_role)
        };
        let listens_on_port = script.source_contains("PORT")
            || script.launch_command.contains("$PORT")
            || has_option(OptionRole::Port);
        let command_prefix =
            if script.source_contains("RUNYARD_MODEL") || has_option(OptionRole::Model) {
                Some(String::new())
            } else {
                self.copy_model_prefix(script)
            };
        let obstacle = match (listens_on_port, &command_prefix, self.has_gate) {
            (false, ..) => Some("must listen on $PORT"),
            (_, None, _) => Some("must load its model from $RUNYARD_MODEL"),
            (.., false) => Some("needs the gate"),
            _ => None,
        };

        self.is_commented_out = obstacle.is_some();
        let mut line = self.build_command(script, WRITES_NO_MODEL);
        for option in &script.options {
            match (role(option, WRITES_NO_MODEL), &self.model_folder) {
                (OptionRole::Port, _) => line.pass_option(script, option, "\"$PORT\""),
                (OptionRole::Host, _) => line.pass_option(script, option, "\"$HOST\""),
                (OptionRole::Model, Some(folder)) => {
                    let path = self.model_path(script, option, folder);
                    line.pass_option(
                        script,
                        option,
                        &path.replace("RUNYARD_INPUT_MODEL", "RUNYARD_MODEL"),
                    );
                }
                _ => {}
            }
        }
        self.is_commented_out = false;

        let command = format!("{}{}", command_prefix.unwrap_or_default(), line.text(script));
        let block = format!(
            "    deploy:\n      name: {name}\n      tier: production\n      model: {name}@champion\n      \
             run: {}\n      ready: {{ path: {}, within: 60s }}\n      \
             rollout: {{ strategy: canary, steps: [20%, 100%], hold: 1m }}\n",
            yaml::command(&command),
            readiness_path(script).unwrap_or("/")
        );

        self.write_line("\n  # Serves the champion behind the gateway. Rolls back automatically if the error rate is \
             too high.");
        if readiness_path(script).is_none() {
            self.add_todo(STAGE_INDENT, "no health endpoint was found: set `ready:` to a path that answers GET with status 200");
        }
        let heading = "  serve:\n    needs: gate\n";
        let Some(obstacle) = obstacle else {
            self.text.push_str(heading);
            self.mark_unconfirmed("deploy");
            return self.text.push_str(&block);
        };
        self.add_todo(
            STAGE_INDENT,
            &format!("{} {obstacle}; then uncomment the stage `serve`", script.path),
        );
        self.text.push_str(&comment_out(&format!("{heading}{block}")));
    }

    /// Returns a command prefix that copies the model to the path hard-coded in the server script,
    /// or `None` if that path is unknown.
    fn copy_model_prefix(&self, script: &Script) -> Option<String> {
        let folder = self.model_folder.as_ref()?;
        if script.mentions_path(folder) {
            return Some(format!("mkdir -p {folder} && cp -r \"$RUNYARD_MODEL\"/. {folder} && "));
        }

        let mentions_model_file =
            self.model_file.as_ref().is_some_and(|file| script.literals.contains(file));
        (folder == DEFAULT_MODEL_DIR && mentions_model_file)
            .then(|| "cp -r \"$RUNYARD_MODEL\"/. . && ".into())
    }
}

/// Returns the best readiness probe path among the script's string literals.
fn readiness_path(script: &Script) -> Option<&'static str> {
    let common_paths =
        ["/ready", "/readyz", "/healthz", "/health", "/ping", "/live", "/status", "/"];
    common_paths.into_iter().find(|path| script.literals.contains(*path))
}
