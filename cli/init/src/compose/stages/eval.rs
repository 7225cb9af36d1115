//! Generates the `eval` stage: how it receives the model, and where it writes its results.

use super::super::{THREE_LINES, yaml};
use super::metric;
use super::results::{self, ResultsLocation};
use super::{OUT, PipelineComposer, ResultsFormat, quoted};
use crate::repository::Script;
use crate::role::{OptionRole, role};

impl PipelineComposer<'_> {
    pub(super) fn eval(&mut self, script: &Script) {
        self.stage = "eval";
        let takes = script.options.iter().find(|option| role(option, false) == OptionRole::Model);
        let folder = self.model.clone().unwrap_or_else(|| OUT.into());
        let mut line = self.command(script, false);
        let (mut at, mut before) = (String::new(), String::new());
        match takes {
            Some(option) => line.give(script, option, &self.model_path(script, option, &folder)),
            // The script hard-codes the model's path, so the model is placed there.
            None if folder == OUT && !script.mentions(OUT) => {
                before = "cp -r \"$RUNYARD_INPUT_MODEL\"/. . && ".to_owned();
            }
            None => at = folder,
        }
        let ResultsLocation { pattern: results, rows, make } = results::handed(script, &mut line);
        if let Some(folder) = make {
            before.push_str(&format!("mkdir -p {folder} && "));
        }
        let command = format!("{before}{}", line.text(script));
        self.rows = rows;
        self.line("\n  eval:");
        let input = match at.as_str() {
            "" => "train.model".to_owned(),
            at => format!("{{ from: train.model, at: {} }}", yaml::text(at)),
        };
        self.line("    # This stage can also evaluate any other version of the model.");
        self.line(&format!("    evaluates: {{ model: {input} }}"));
        self.line(&format!("    run: {}", quoted(&command)));
        self.inputs(script);
        self.write_code(script, &command);
        let columns = metric::column_mapping(script).filter(|_| rows == ResultsFormat::Examples);
        if let Some(columns) = columns {
            self.gap(4, &format!("check the guessed columns of the results: {columns}"));
            self.line("    results:");
            if let Some(results) = &results {
                self.line(&format!("      files: {}", yaml::text(results)));
            }
            self.line(&format!("      columns: {{ {columns} }}"));
            return;
        }
        match results {
            Some(results) => self.line(&format!("    results: {}", yaml::text(&results))),
            // The script writes to `$RUNYARD_RESULTS`. A stage with `evaluates:` needs no
            // `results:` key for that.
            None if rows == ResultsFormat::Examples => {}
            None => {
                self.gap(4, &format!(
                    "{} does not write per-example results, which a gate needs: add the three lines shown in \
                     runyard.yaml, then uncomment the gate",
                    script.path
                ));
                for line in THREE_LINES {
                    self.line(&format!("    #   {line}"));
                }
            }
        }
    }
}
