//! Generates the `gate` and `serve` stages.

use runyard_types::SetMetric;

use super::metric;
use super::{OUT, PipelineComposer, ResultsFormat, commented, quoted};
use crate::repository::Script;
use crate::role::{OptionRole, role};

impl PipelineComposer<'_> {
    pub(super) fn gate(&mut self) {
        let name = self.name;
        let named = metric::choose(self.repository, self.rows);
        let metric = named.unwrap_or("accuracy");
        let checks = metric::check(metric, self.rows);
        let against = match self.rows {
            ResultsFormat::Flat => String::new(),
            _ => format!("      against: {{ model: {name}@champion, if-none: absolute }}\n"),
        };
        let gate = format!(
            "  gate:\n    gate:\n      results: eval\n{against}      checks:\n        {checks}\n      \
             promote: {{ model: train.model, to: {name}@champion }}\n"
        );
        self.line("\n  # Promotes a model that meets the bounds and is no worse than the champion on the same \
             examples.");
        match self.rows {
            ResultsFormat::Nothing => self.text.push_str(&commented(&gate)),
            ResultsFormat::Flat if named.is_none() => {
                self.text.push_str(&commented(&gate));
                self.notes.push(
                    "the gate is commented out: set it to check one of the evaluation's metrics"
                        .into(),
                );
            }
            ResultsFormat::Examples | ResultsFormat::Flat if self.commented => {
                self.text.push_str(&gate)
            }
            ResultsFormat::Examples | ResultsFormat::Flat => {
                self.text.push_str(&gate);
                self.notes.push(format!(
                    "the gate's bounds on `{metric}` are placeholders: set the value that a model must \
                     reach, and how much worse than the champion it may be"
                ));
                if self.rows == ResultsFormat::Examples && SetMetric::parse(metric).is_some() {
                    self.notes.push(format!(
                        "`{metric}` needs the columns `y_true` and `y_pred` (`y_score` for an AUC), or a \
                         column of its own: map other names with `results: {{ columns: … }}`"
                    ));
                }
            }
        }
    }

    pub(super) fn serve(&mut self, script: &Script) {
        let name = self.name;
        let mut line = self.command(script, false);
        for option in &script.options {
            match (role(option, false), &self.model) {
                (OptionRole::Port, _) => line.give(script, option, "\"$PORT\""),
                (OptionRole::Host, _) => line.give(script, option, "\"$HOST\""),
                (OptionRole::Model, Some(folder)) => {
                    let path = self.model_path(script, option, folder);
                    line.give(
                        script,
                        option,
                        &path.replace("RUNYARD_INPUT_MODEL", "RUNYARD_MODEL"),
                    );
                }
                _ => {}
            }
        }
        let takes = |wanted| script.options.iter().any(|option| role(option, false) == wanted);
        let listens =
            script.has("PORT") || script.launch.contains("$PORT") || takes(OptionRole::Port);
        let loads = match script.has("RUNYARD_MODEL") || takes(OptionRole::Model) {
            true => Some(String::new()),
            false => self.placed(script),
        };
        let lacks = match (listens, &loads, self.rows) {
            (false, ..) => Some("must listen on $PORT"),
            (_, None, _) => Some("must load its model from $RUNYARD_MODEL"),
            (.., ResultsFormat::Nothing) => Some("needs the gate"),
            _ => None,
        };
        let command = format!("{}{}", loads.unwrap_or_default(), line.text(script));
        let block = format!(
            "  serve:\n    needs: gate\n    deploy:\n      name: {name}\n      model: {name}@champion\n      \
             run: {}\n      ready: {{ path: {}, within: 60s }}\n      \
             rollout: {{ strategy: canary, steps: [20%, 100%], hold: 1m }}\n",
            quoted(&command),
            ready(script)
        );
        self.line("\n  # Serves the champion behind the gateway. Rolls back automatically if the error rate is \
             too high.");
        let Some(why) = lacks else { return self.text.push_str(&block) };
        self.line(&format!("  # Uncomment when resolved: {} {why}.", script.path));
        self.text.push_str(&commented(&block));
        self.notes.push(format!("the stage `serve` is commented out: {} {why}", script.path));
    }

    /// Returns a command prefix that copies the model to the path hard-coded in the server script,
    /// or `None` if that path is unknown.
    fn placed(&self, script: &Script) -> Option<String> {
        let folder = self.model.as_ref()?;
        if script.mentions(folder) {
            return Some(format!("mkdir -p {folder} && cp -r \"$RUNYARD_MODEL\"/. {folder} && "));
        }
        let by_name = self.file.as_ref().is_some_and(|file| script.literals.contains(file));
        (folder == OUT && by_name).then(|| "cp -r \"$RUNYARD_MODEL\"/. . && ".into())
    }
}

/// Returns the best readiness probe path among the script's string literals.
fn ready(script: &Script) -> &'static str {
    let usual = ["/ready", "/readyz", "/healthz", "/health", "/ping", "/live", "/status"];
    usual.into_iter().find(|path| script.literals.contains(*path)).unwrap_or("/")
}
