//! Generates the `gate` and `serve` stages.

use super::metric;
use super::{OUT, PipelineComposer, ResultsFormat, commented, quoted};
use crate::repository::Script;
use crate::role::{OptionRole, role};

impl PipelineComposer<'_> {
    pub(super) fn gate(&mut self) {
        let name = self.name;
        self.stage = "gate";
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
        self.has_gate = self.rows != ResultsFormat::Nothing && named.is_some();
        match (self.rows, named) {
            // The evaluation's gap says what to do.
            (ResultsFormat::Nothing, _) => {}
            (_, None) => self.gap(
                2,
                "cannot determine which metrics the results have: list them with `runyard results check \
                 FILE`, set the check to one of them, then uncomment the gate",
            ),
            (_, Some(metric)) => self.gap(
                2,
                &format!(
                    "the bounds on `{metric}` are placeholders: set the value that a model must reach{}",
                    if against.is_empty() { "" } else { ", and how much worse than the champion it may be" }
                ),
            ),
        }
        self.text.push_str(&if self.has_gate { gate } else { commented(&gate) });
    }

    pub(super) fn serve(&mut self, script: &Script) {
        let name = self.name;
        self.stage = "serve";
        let takes = |wanted| script.options.iter().any(|option| role(option, false) == wanted);
        let listens =
            script.has("PORT") || script.launch.contains("$PORT") || takes(OptionRole::Port);
        let loads = match script.has("RUNYARD_MODEL") || takes(OptionRole::Model) {
            true => Some(String::new()),
            false => self.placed(script),
        };
        let lacks = match (listens, &loads, self.has_gate) {
            (false, ..) => Some("must listen on $PORT"),
            (_, None, _) => Some("must load its model from $RUNYARD_MODEL"),
            (.., false) => Some("needs the gate"),
            _ => None,
        };
        self.commented = lacks.is_some();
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
        self.commented = false;
        let command = format!("{}{}", loads.unwrap_or_default(), line.text(script));
        let block = format!(
            "  serve:\n    needs: gate\n    deploy:\n      name: {name}\n      model: {name}@champion\n      \
             run: {}\n      ready: {{ path: {}, within: 60s }}\n      \
             rollout: {{ strategy: canary, steps: [20%, 100%], hold: 1m }}\n",
            quoted(&command),
            ready(script).unwrap_or("/")
        );
        self.line("\n  # Serves the champion behind the gateway. Rolls back automatically if the error rate is \
             too high.");
        if ready(script).is_none() {
            self.gap(2, "no health endpoint was found: set `ready:` to a path that answers GET with status 200");
        }
        let Some(why) = lacks else { return self.text.push_str(&block) };
        self.gap(2, &format!("{} {why}; then uncomment the stage `serve`", script.path));
        self.text.push_str(&commented(&block));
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
fn ready(script: &Script) -> Option<&'static str> {
    let usual = ["/ready", "/readyz", "/healthz", "/health", "/ping", "/live", "/status", "/"];
    usual.into_iter().find(|path| script.literals.contains(*path))
}
