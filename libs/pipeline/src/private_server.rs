//! Joins a stage and the server under its `server:` into one stage, and separates them.
//!
//! A deploy stage's inputs become inputs of the evaluation, so they are pinned, fetched, authorized and
//! kept like any other. An inline server has no inputs but those of its client.

use std::borrow::Cow;
use std::collections::BTreeSet;

use runyard_types::{ByteSize, Constraints, GpuRequest, Name, Resources};

use crate::model::{
    Deploy, EvaluationServer, InlineServer, Input, Listener, ModelRef, Pipeline, Protocol, Source,
    Stage, StageKind,
};

impl EvaluationServer {
    /// The name prefix of the server's inputs and variables within its client.
    pub const PREFIX: &str = "server.";
    /// The input that holds `deploy.model`, unless that is the evaluated model.
    pub const MODEL_INPUT: &str = "server";

    /// Returns whether the evaluated model takes the place of `source`.
    pub fn replaces(&self, source: &Source) -> bool {
        matches!(source, Source::Model(model) if self.aliases.contains(model))
    }

    /// Returns how the server is reached. `None` only for a stored stage that is no server.
    pub fn listener(&self) -> Option<Listener> {
        let Some(deploy) = self.stage.deploy() else {
            return self.inline.as_ref().map(|inline| inline.listener.clone());
        };
        Some(Listener {
            port: deploy.port,
            protocol: deploy.protocol,
            ready: deploy.ready.clone(),
            ready_check: deploy.options.ready_check.clone(),
            health_service: deploy.options.health_service.clone(),
        })
    }
}

impl Stage {
    /// Returns the settings under `deploy:`, if this is a deploy stage.
    pub fn deploy(&self) -> Option<&Deploy> {
        let StageKind::Deploy(deploy) = &self.kind else { return None };
        Some(deploy)
    }

    /// Returns the server of a deploy stage through which this evaluation tests its model.
    pub fn deployed_server(&self) -> Option<&EvaluationServer> {
        self.server.as_deref().filter(|server| server.inline.is_none())
    }

    /// Returns the definition of the server that this stage defines itself.
    pub fn inline_server(&self) -> Option<&Self> {
        self.server.as_deref().filter(|server| server.inline.is_some()).map(|server| &server.stage)
    }

    /// Returns the file of warm-up requests of a deploy stage, or of the stage's inline server.
    pub fn warm_up_file(&self) -> Option<&str> {
        let inline = self.server.as_ref().and_then(|server| server.inline.as_ref());
        let ready = self.deploy().map(|it| &it.ready).or(inline.map(|it| &it.listener.ready));
        ready?.warm_up.as_deref()
    }

    /// Returns this stage, and then its inline server: all that the file says under the stage's name.
    pub fn own_definitions(&self) -> impl Iterator<Item = &Self> + Clone {
        std::iter::once(self).chain(self.inline_server())
    }

    /// Returns the [`client`](Self::client) of a deploy stage's server, and any other stage as it is.
    pub fn without_deployed_server(&self) -> Cow<'_, Self> {
        if self.deployed_server().is_some() { self.client() } else { Cow::Borrowed(self) }
    }

    /// Returns this stage, and then the definition of the server that it starts.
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
        joined.check_input_names()?;

        let server = EvaluationServer {
            stage: stage.clone(),
            aliases: aliases.clone(),
            client_resources: joined.resources.clone(),
            inline: None,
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

    /// Gives this stage the inline server that `stage` and `inline` define. It does so even if it
    /// fails, so that the parser reports no further errors about a missing server.
    pub(crate) fn add_inline_server(
        &mut self,
        stage: Self,
        inline: InlineServer,
    ) -> Result<(), String> {
        // Whatever asks which parameters choose a task's image or resources asks the client.
        self.chosen_by.image.extend(stage.chosen_by.image.iter().cloned());
        self.chosen_by.resources.extend(stage.chosen_by.resources.iter().cloned());
        let joint = joint_inline_resources(&self.resources, &stage.resources);
        let client_resources = self.resources.clone();
        let (aliases, inline) = (BTreeSet::new(), Some(inline));
        self.server = Some(Box::new(EvaluationServer { stage, aliases, client_resources, inline }));
        self.resources = joint?;
        self.check_input_names()
    }

    fn check_input_names(&self) -> Result<(), String> {
        match self.inputs.keys().find(|name| is_reserved(name.as_str())) {
            Some(name) => {
                Err(format!("the input name `{name}` is reserved for the server; rename it"))
            }
            None => Ok(()),
        }
    }
}

impl Pipeline {
    /// Returns all stages, and the definitions of their private servers.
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

/// Returns the combined resources of a client and a server that each have their own GPUs. One request
/// places both, so what either says of the node or of the kind of GPU applies to both.
fn joint_inline_resources(client: &Resources, server: &Resources) -> Result<Resources, String> {
    let mut joint = joint_resources(client, server);
    let (own, other) = (&client.gpu, &server.gpu);
    joint.gpu = if own.count == 0 {
        other.clone()
    } else if other.count == 0 {
        own.clone()
    } else if [own, other].iter().any(|gpu| gpu.share.is_some() || gpu.mig.is_some()) {
        return Err(
            "a stage and its server that both have GPUs must each have whole ones".to_owned()
        );
    } else {
        GpuRequest {
            count: own.count.saturating_add(other.count),
            models: agreed("GPU models", &own.models, &other.models)?,
            memory: agreed("GPU memory", &own.memory, &other.memory)?,
            whole_words: own.whole_words || other.whole_words,
            share: None,
            mig: None,
        }
    };

    let [own, other]: [Constraints; 2] =
        [client, server].map(|it| it.constraints.as_deref().cloned().unwrap_or_default());
    for (key, values) in &own.labels {
        agreed(
            &format!("values of the label `{key}`"),
            values,
            other.labels.get(key).unwrap_or(values),
        )?;
    }
    agreed("architectures", &own.arch, &other.arch)?;
    let driver = agreed("drivers", &own.driver, &other.driver)?;
    let cuda = agreed("CUDA versions", &own.cuda, &other.cuda)?;
    let capability =
        agreed("compute capabilities", &own.compute_capability, &other.compute_capability)?;
    joint.constrain(|it| (it.driver, it.cuda, it.compute_capability) = (driver, cuda, capability));
    Ok(joint)
}

/// Returns the value that one side states, or both.
fn agreed<T: Clone + Default + PartialEq>(subject: &str, one: &T, other: &T) -> Result<T, String> {
    if *one == T::default() {
        Ok(other.clone())
    } else if *other == T::default() || one == other {
        Ok(one.clone())
    } else {
        Err(format!("a stage and its server run on one node, but ask for different {subject}"))
    }
}
