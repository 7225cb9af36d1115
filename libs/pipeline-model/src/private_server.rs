//! Finds the private server of a stage, and separates it from its client.

use std::borrow::Cow;

use crate::model::{Deploy, EvaluationServer, Listener, Pipeline, Source, Stage, StageKind};

impl EvaluationServer {
    /// The name prefix of the server's inputs and variables within its client.
    pub const PREFIX: &str = "server.";
    /// The input that holds `deploy.model`, unless that is the evaluated model.
    pub const MODEL_INPUT: &str = "server";

    /// Returns whether a client's input with this name would belong to its server.
    pub fn reserves_input(name: &str) -> bool {
        name == Self::MODEL_INPUT || name.starts_with(Self::PREFIX)
    }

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
        self.server.is_some() && EvaluationServer::reserves_input(name)
    }

    /// Returns the stage without its server.
    pub fn client(&self) -> Cow<'_, Self> {
        let Some(server) = &self.server else { return Cow::Borrowed(self) };
        let mut client =
            Self { server: None, resources: server.client_resources.clone(), ..self.clone() };
        client.inputs.retain(|name, _| !EvaluationServer::reserves_input(name.as_str()));
        Cow::Owned(client)
    }
}

impl Pipeline {
    /// Returns all stages, and the definitions of their private servers.
    pub fn definitions(&self) -> impl Iterator<Item = &Stage> + Clone {
        self.stages.iter().flat_map(Stage::definitions)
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
