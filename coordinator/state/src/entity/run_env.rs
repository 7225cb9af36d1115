//! Resolves the names in expressions that depend only on a run's submission.

use std::collections::BTreeMap;

use runyard_pipeline_model::expr::{Env, Reference, Status, Value};
use runyard_pipeline_model::{ParamType, Pipeline};
use runyard_types::Name;

use super::TriggerKind;
use super::{GitInfo, Run, RunPolicy};

/// The names that have a value as soon as a run is submitted.
#[derive(Debug)]
pub struct RunEnv<'a> {
    pub pipeline: &'a Pipeline,
    pub params: &'a BTreeMap<String, String>,
    pub git: &'a GitInfo,
    pub policy: &'a RunPolicy,
}

impl<'a> RunEnv<'a> {
    /// Returns the environment in which the expressions of `run` are evaluated.
    pub fn for_run(run: &'a Run) -> Self {
        Self { pipeline: &run.pipeline, params: &run.params, git: &run.git, policy: &run.policy }
    }
}

impl Env for RunEnv<'_> {
    fn status(&self, status: Status) -> bool {
        status == Status::Success
    }

    fn get(&self, reference: &Reference) -> Option<Value> {
        match reference {
            Reference::Param(name) => {
                let text = self.params.get(name)?;
                let kind = self.pipeline.params.get(&Name::new(name).ok()?)?.kind;
                Some(match kind {
                    ParamType::Bool => Value::Bool(text == "true"),
                    ParamType::Int => Value::Int(text.parse().ok()?),
                    ParamType::Float => Value::Float(text.parse().ok()?),
                    ParamType::String => Value::String(text.clone()),
                })
            }
            Reference::Git(name) => {
                let git = self.git;
                let text = match name.as_str() {
                    "commit" => &git.commit,
                    "branch" => &git.branch,
                    "author" => &git.author,
                    "message" | "subject" => &git.subject,
                    "tag" => &git.tag,
                    "remote" => &git.remote,
                    "dirty" => return Some(Value::Bool(git.dirty)),
                    _ => return None,
                };
                Some(Value::String(text.clone()))
            }
            Reference::Trigger(name) => {
                // A run that reproduces an earlier one sees that run's trigger.
                let original = self
                    .policy
                    .reproduces
                    .as_ref()
                    .map(|reproduction| &reproduction.original_policy);
                let policy = original.unwrap_or(self.policy);
                let trigger = policy.trigger.as_ref();
                let pull = policy.pull_request();
                // Set if new data started the run.
                let firing = policy.data_firing.as_deref();

                Some(match name.as_str() {
                    "kind" => {
                        let kind = trigger.map(|trigger| trigger.event.kind());
                        let kind = kind.or(firing.map(|firing| firing.data.kind()));
                        Value::String(kind.unwrap_or(TriggerKind::Manual.name()).into())
                    }
                    "name" => Value::String(firing.map_or("", |firing| firing.data.name()).into()),
                    "version" => {
                        Value::Int(firing.map_or(0, |firing| firing.version).try_into().ok()?)
                    }
                    "pull_request" => {
                        Value::Int(pull.map_or(0, |pull| pull.number).try_into().ok()?)
                    }
                    "base_branch" => Value::String(pull.map_or("", |pull| &pull.base).into()),
                    _ => return None,
                })
            }
            Reference::Matrix(_)
            | Reference::Metric { .. }
            | Reference::StageValue { .. }
            | Reference::BestParam { .. }
            | Reference::BestValue { .. } => None,
        }
    }
}
