//! Generates the `eval` stage: how it receives the model, and where it writes its results.

use super::super::{RESULTS_SNIPPET, yaml};
use super::metric;
use super::results::{self, ResultsLocation};
use super::{DEFAULT_MODEL_DIR, KEY_INDENT, PipelineComposer, ResultsFormat};
use crate::repository::Script;
use crate::role::{OptionRole, WRITES_NO_MODEL, role};

impl PipelineComposer<'_> {
    pub(super) fn write_eval(&mut self, script: &Script) {
        self.current_stage = "eval";
        let model_option =
            script.options.iter().find(|option| role(option, WRITES_NO_MODEL) == OptionRole::Model);
        let folder = self.model_folder.clone().unwrap_or_else(|| DEFAULT_MODEL_DIR.into());
        let mut line = self.build_command(script, WRITES_NO_MODEL);
        // The input's `at:` path. Empty if the model can stay in its default place.
        let mut model_destination = String::new();
        let mut command_prefix = String::new();
        match model_option {
            Some(option) => {
                line.pass_option(script, option, &self.model_path(script, option, &folder))
            }
            // The script hard-codes the model's path, so the model takes the place of any old one there.
            None => {
                if folder == DEFAULT_MODEL_DIR && !script.mentions_path(DEFAULT_MODEL_DIR) {
                    command_prefix = "cp -rsf \"$RUNYARD_INPUT_MODEL\"/. . && ".to_owned();
                }
                model_destination = folder;
            }
        }

        let ResultsLocation { pattern: results, format: results_format, folder_to_create } =
            results::infer_location(script, &mut line);
        if let Some(folder) = folder_to_create {
            command_prefix.push_str(&format!("mkdir -p {folder} && "));
        }
        let command = format!("{command_prefix}{}", line.text(script));
        self.results_format = results_format;

        self.write_line("\n  eval:");
        let input = match model_destination.as_str() {
            "" => "train.model".to_owned(),
            model_destination => {
                format!("{{ from: train.model, at: {} }}", yaml::string(model_destination))
            }
        };
        self.write_line("    # This stage can also evaluate any other version of the model.");
        self.write_line(&format!("    evaluates: {{ model: {input} }}"));
        self.write_line("    # Fill in the test data and the scoring code, so that the champion runs its own model code:");
        self.write_line("    # test: { inputs: [TEST_DATA], files: [SCORING_SCRIPT] }");
        self.mark_unconfirmed("run");
        self.write_line(&format!("    run: {}", yaml::command(&command)));
        self.write_inputs(script);
        self.write_code_patterns(script, &command);

        if results_format == ResultsFormat::PerExample
            && let Some(columns) = metric::column_mapping(script)
        {
            self.add_todo(
                KEY_INDENT,
                &format!("check the guessed columns of the results: {columns}"),
            );
            self.write_line("    results:");
            if let Some(results) = &results {
                self.write_line(&format!("      files: {}", yaml::string(results)));
            }
            self.write_line(&format!("      columns: {{ {columns} }}"));
            return;
        }

        match results {
            Some(results) => self.write_line(&format!("    results: {}", yaml::string(&results))),
            // The script writes to `$RUNYARD_RESULTS`. A stage with `evaluates:` needs no
            // `results:` key for that.
            None if results_format == ResultsFormat::PerExample => {}
            None => {
                self.add_todo(KEY_INDENT, &format!(
                    "{} does not write per-example results, which a gate needs: add the three lines shown in \
                     runyard.yaml, then uncomment the gate",
                    script.path
                ));
                for line in RESULTS_SNIPPET {
                    self.write_line(&format!("    #   {line}"));
                }
            }
        }
    }
}
