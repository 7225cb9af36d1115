//! Joins an evaluation and the deploy stage under its `server:` into one stage, and separates them.
//!
//! The server's inputs become inputs of the evaluation, so they are pinned, fetched, authorized and
//! kept like any other.

use std::borrow::Cow;
use std::collections::BTreeSet;

use runyard_types::{ByteSize, Name, Resources};

use crate::model::{
    Deploy, EvaluationServer, Input, ModelRef, Pipeline, Protocol, Source, Stage, StageKind,
};

impl EvaluationServer {
    /// The name prefix of the server's inputs and variables within its evaluation.
    pub const PREFIX: &str = "server.";
    /// The input that holds `deploy.model`, unless that is the evaluated model.
    pub const MODEL_INPUT: &str = "server";

    /// Returns whether the evaluated model takes the place of `source`.
    pub fn replaces(&self, source: &Source) -> bool {
        matches!(source, Source::Model(model) if self.aliases.contains(model))
    }
}

impl Stage {
    /// Returns the settings under `deploy:`, if this is a deploy stage.
    pub fn deploy(&self) -> Option<&Deploy> {
        let StageKind::Deploy(deploy) = &self.kind else { return None };
        Some(deploy)
    }

    /// Returns this stage, and then the deploy stage whose server it starts.
    pub fn definitions(&self) -> impl Iterator<Item = &Self> + Clone {
        std::iter::once(self).chain(self.server.as_ref().map(|server| &server.stage))
    }

    /// Returns whether the input `name` belongs to the stage's server.
    pub fn is_server_input(&self, name: &str) -> bool {
        self.server.is_some() && is_reserved(name)
    }

    /// Returns the stage without its server.
    pub fn client(&self) -> Cow<'_, Self> {
        let Some(server) = &self.server else { return Cow::Borrowed(self) };
        let mut client =
            Self { server: None, resources: server.client_resources.clone(), ..self.clone() };
        client.inputs.retain(|name, _| !is_reserved(name.as_str()));
        Cow::Owned(client)
    }

    /// Returns this evaluation with the server of `stage`, in which its model replaces `aliases`.
    ///
    /// # Errors
    /// Fails if `stage` serves none of the aliases, or an input's name is unsuitable.
    pub fn with_server(&self, stage: &Self, aliases: &BTreeSet<ModelRef>) -> Result<Self, String> {
        let deploy = stage
            .deploy()
            .filter(|it| it.protocol != Protocol::None && it.options.publish.is_none());
        let deploy =
            deploy.ok_or_else(|| format!("`{}` runs no HTTP or gRPC server", stage.name))?;
        let mut joined = self.client().into_owned();
        if let Some(name) = joined.inputs.keys().find(|name| is_reserved(name.as_str())) {
            return Err(format!("the input name `{name}` is reserved for the server; rename it"));
        }

        let server = EvaluationServer {
            stage: stage.clone(),
            aliases: aliases.clone(),
            client_resources: joined.resources.clone(),
        };
        let model = Input::new(Source::Model(deploy.model.clone()));
        let (replaced, kept): (Vec<_>, Vec<_>) = (stage.inputs.iter())
            .map(|(name, input)| (format!("{}{name}", EvaluationServer::PREFIX), input))
            .chain([(EvaluationServer::MODEL_INPUT.to_owned(), &model)])
            .partition(|(_, input)| server.replaces(&input.source));
        if replaced.is_empty() {
            return Err(format!(
                "`{}` uses no alias to which a gate promotes the model of `{}`",
                stage.name, self.name
            ));
        }

        for (name, input) in kept {
            let name = Name::new(&name)
                .map_err(|_| format!("the input name `{name}` is too long; shorten it"))?;
            joined.inputs.insert(name, input.clone());
        }
        joined.resources = joint_resources(&server.client_resources, &stage.resources);
        joined.server = Some(Box::new(server));
        Ok(joined)
    }
}

impl Pipeline {
    /// Returns all stages, and the copies of deploy stages in evaluations.
    pub fn definitions(&self) -> impl Iterator<Item = &Stage> + Clone {
        self.stages.iter().flat_map(Stage::definitions)
    }

    /// Gives the deploy stages the meaning that they had up to release 0.5.0: the default tolerance of
    /// `watch.feedback` is a stated one, and replicas have no `priority`.
    pub fn read_deploys_as_in_0_5(&mut self) {
        let Ok(()) = self.change_definitions(|stage| {
            if let StageKind::Deploy(deploy) = &mut stage.kind {
                deploy.priority = None;
                if let Some(feedback) = &mut deploy.options.watch.feedback {
                    feedback.is_tolerance_assumed = false;
                }
            }
            Ok::<_, std::convert::Infallible>(())
        });
    }

    /// Applies `change` to each of the [definitions](Self::definitions).
    ///
    /// # Errors
    /// Stops at the first error of `change`.
    pub fn change_definitions<E>(
        &mut self,
        mut change: impl FnMut(&mut Stage) -> Result<(), E>,
    ) -> Result<(), E> {
        for stage in &mut self.stages {
            change(stage)?;
            if let Some(server) = &mut stage.server {
                change(&mut server.stage)?;
            }
        }
        Ok(())
    }
}

fn is_reserved(input: &str) -> bool {
    input == EvaluationServer::MODEL_INPUT || input.starts_with(EvaluationServer::PREFIX)
}

/// Returns the combined resources. The GPUs are the server's, whose constraints win a conflict.
fn joint_resources(client: &Resources, server: &Resources) -> Resources {
    let mut joint = server.clone();
    // The client and the server mostly wait for each other, so they can share CPUs.
    joint.cpu = client.cpu.max(server.cpu);
    joint.memory = ByteSize(client.memory.0.saturating_add(server.memory.0));
    if let Some(own) = &client.constraints {
        joint.constrain(|constraints| {
            constraints.arch = constraints.arch.or(own.arch);
            constraints.tolerations.extend(own.tolerations.iter().cloned());
            for (key, values) in &own.labels {
                constraints.labels.entry(key.clone()).or_insert_with(|| values.clone());
            }
        });
    }
    joint
}
