//! Finds the settings of a repository's pipeline files that would lose runs without an error.

use crate::diagnostic::excerpt;
use crate::expr::{Env, Reference, Status, Template, Value};
use crate::model::{IfRunning, ParamValue, Pipeline};
use crate::trigger_paths::selects_any;

/// A setting that is valid but probably wrong, and its remedy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TriggerWarning {
    pub message: String,
    pub help: String,
}

/// Returns whether the last part of `path` is `runyard.yaml` or `NAME.runyard.yaml`, also with `.yml`.
pub fn is_pipeline_file_name(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    let stem = name.strip_suffix(".yaml").or_else(|| name.strip_suffix(".yml"));
    stem.is_some_and(|stem| stem == "runyard" || stem.ends_with(".runyard"))
}

/// Warns about the `paths` of the pipeline in `file` that select none of `repository_paths`. All
/// paths are relative to the repository's root, and one that ends in `/` is a submodule.
pub fn unmatched_trigger_paths(
    pipeline: &Pipeline,
    file: &str,
    repository_paths: &[String],
) -> Vec<TriggerWarning> {
    let triggers = &pipeline.triggers;
    let push_paths = triggers.push.as_ref().map(|trigger| &trigger.paths);
    let pull_paths = triggers.pull_request.as_ref().map(|trigger| &trigger.paths);

    let mut warnings = Vec::new();
    for patterns in push_paths.into_iter().chain(pull_paths).filter(|list| !list.is_empty()) {
        let including = patterns.iter().filter(|pattern| !pattern.starts_with('!'));
        let unmatched = including.filter(|pattern| !selects_any(&[pattern], repository_paths));
        let mut found: Vec<TriggerWarning> =
            unmatched.map(|pattern| unmatched_pattern(pattern, file, repository_paths)).collect();

        if found.is_empty() && !selects_any(patterns, repository_paths) {
            found.push(TriggerWarning {
                message: format!("{file}: `paths` excludes every file, so changes start no run"),
                help: "the last matching pattern decides; start the list with `**`".to_owned(),
            });
        }
        for warning in found {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
    }
    warnings
}

fn unmatched_pattern(pattern: &str, file: &str, repository_paths: &[String]) -> TriggerWarning {
    let relative = pattern.trim_start_matches("./").trim_matches('/');
    let folder = file.rsplit_once('/').map(|(folder, _)| format!("{folder}/")).unwrap_or_default();
    let corrections = [
        relative.to_owned(),
        format!("{relative}/**"),
        format!("{folder}{relative}"),
        format!("{folder}{relative}/**"),
    ];
    let correction = corrections.iter().find(|pattern| selects_any(&[pattern], repository_paths));

    let remedy = correction.map_or_else(
        || "correct or remove it".to_owned(),
        |correction| format!("write `{correction}`"),
    );
    TriggerWarning {
        message: format!(
            "{file}: the `paths` pattern `{pattern}` matches no file, so it starts no run"
        ),
        help: format!("a pattern matches whole paths from the repository's root; {remedy}"),
    }
}

/// The concurrency group that a pipeline's pushes to one branch would join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushGroup {
    /// Names the pipeline in messages.
    owner: String,
    template: String,
    /// The group's name with default parameters, or the template if that has no value.
    name: String,
    if_running: IfRunning,
}

impl PushGroup {
    /// Returns the group of a pipeline with `concurrency:`. `repository` must be the same for
    /// pipelines that run the same commits, and `owner` names the pipeline in messages.
    pub fn of(pipeline: &Pipeline, repository: &str, owner: &str) -> Option<Self> {
        let concurrency = pipeline.concurrency.as_ref()?;
        let template = concurrency.group.clone();
        let env = PushEnv { pipeline, repository };
        let name = Template::parse(&template).and_then(|parsed| parsed.render(&env));
        let name = name.unwrap_or_else(|_| template.clone());
        Some(Self { owner: owner.to_owned(), template, name, if_running: concurrency.if_running })
    }

    /// Returns a warning if `other` is the same group.
    pub fn shared_with(&self, other: &Self) -> Option<TriggerWarning> {
        if self.name != other.name {
            return None;
        }

        let rules = [self.if_running, other.if_running];
        let effect = if rules.contains(&IfRunning::Replace) {
            "a run of one cancels a run of the other"
        } else if rules.contains(&IfRunning::Skip) {
            "a run of one keeps the other from starting"
        } else {
            "their runs wait for each other"
        };
        Some(TriggerWarning {
            message: format!(
                "{} and {} share the concurrency group `{}`, so {effect}",
                self.owner,
                other.owner,
                excerpt(&self.template)
            ),
            help: "groups belong to the project; unless this is intended, put each pipeline's \
                   name into its `concurrency.group`"
                .to_owned(),
        })
    }
}

/// The values of a push to `main`.
struct PushEnv<'a> {
    pipeline: &'a Pipeline,
    repository: &'a str,
}

impl Env for PushEnv<'_> {
    fn status(&self, status: Status) -> bool {
        status == Status::Success
    }

    fn get(&self, reference: &Reference) -> Option<Value> {
        let text = |text: &str| Some(Value::String(text.to_owned()));
        match reference {
            Reference::Param(name) => {
                let push = self.pipeline.triggers.push.as_ref();
                if let Some(value) = push.and_then(|push| push.params.get(name)) {
                    return text(value);
                }
                let (_, param) =
                    self.pipeline.params.iter().find(|(key, _)| key.as_str() == name)?;
                Some(match param.default.clone()? {
                    ParamValue::Bool(value) => Value::Bool(value),
                    ParamValue::Int(value) => Value::Int(value),
                    ParamValue::Float(value) => Value::Float(value),
                    ParamValue::String(value) => Value::String(value),
                })
            }
            Reference::Git(name) => match name.as_str() {
                "branch" => text("main"),
                "tag" => text(""),
                "dirty" => Some(Value::Bool(false)),
                _ => text(self.repository),
            },
            Reference::Trigger(name) => match name.as_str() {
                "kind" => text("push"),
                "pull_request" | "version" => Some(Value::Int(0)),
                _ => text(""),
            },
            Reference::Matrix(_)
            | Reference::Metric { .. }
            | Reference::StageValue { .. }
            | Reference::BestParam { .. }
            | Reference::BestValue { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pipeline(keys: &str) -> Pipeline {
        let text = format!("version: 3\nname: p\n{keys}\nstages: {{ a: {{ run: 'true' }} }}\n");
        crate::parse("runyard.yaml", &text).expect("parses").pipeline
    }

    #[test]
    fn pattern_that_matches_no_file_gets_a_correction() {
        let paths = ["churn/src/net.py", "docs/a.md", "lib", "lib/"].map(str::to_owned);
        let helps = |patterns: &str| -> Vec<String> {
            let trigger = format!("{{ paths: {patterns} }}");
            let keys = format!("triggers: {{ push: {trigger}, pull_request: {trigger} }}");
            let warnings = unmatched_trigger_paths(&pipeline(&keys), "churn/runyard.yaml", &paths);
            let remedy = |help: &str| help.rsplit("; ").next().map(str::to_owned);
            warnings.iter().filter_map(|warning| remedy(&warning.help)).collect()
        };

        assert!(helps("['churn/**', 'lib/*.py', '!none/**']").is_empty());
        assert_eq!(
            helps("['src/**', docs, gone.txt]"),
            ["write `churn/src/**`", "write `docs/**`", "correct or remove it"]
        );
        assert_eq!(helps("['docs/**', '!**.md']"), ["start the list with `**`"]);
    }

    #[test]
    fn groups_are_compared_by_their_values() {
        let group = |model: &str, template: &str, repository: &str| {
            let keys = format!(
                "params: {{ model: {model} }}\n\
                 concurrency: {{ group: '{template}', if-running: replace }}"
            );
            PushGroup::of(&pipeline(&keys), repository, model).expect("a group")
        };
        let shared = |template, other_repository| {
            group("churn", template, "ml").shared_with(&group("fraud", template, other_repository))
        };

        let warning = shared("train-${{ git.branch }}", "other").expect("is shared");
        assert!(warning.message.starts_with("churn and fraud share"), "{warning:?}");
        assert!(warning.message.contains("cancels"), "{warning:?}");
        assert_eq!(shared("${{ params.model }}-${{ git.branch }}", "ml"), None);
        assert_eq!(shared("${{ git.commit }}", "other"), None);
        assert!(shared("${{ git.commit }}", "ml").is_some());
    }
}
