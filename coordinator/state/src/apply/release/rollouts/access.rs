//! Makes a deployment public or private, as its deploy stage says.

use runyard_pipeline_model::{Deploy, StageKind};
use runyard_types::TaskKey;

use crate::entity::{Deployment, DeploymentAccess};
use crate::state::{ApplyContext, State};

impl Deployment {
    /// Returns whether `deploy` neither adds nor removes `public: true`.
    pub(super) fn keeps_access(&self, deploy: &Deploy) -> bool {
        (self.access == DeploymentAccess::Public) == (deploy.public == Some(true))
    }
}

impl State {
    /// Gives the deployment the access of the deploy stage `task`, and describes a change of `public`.
    pub(super) fn set_access(&mut self, ctx: &ApplyContext, task: &TaskKey) -> Option<String> {
        if !self.version_closes_deployments() {
            return None;
        }
        let Some(StageKind::Deploy(deploy)) = self.stage_kind_of(task) else { return None };
        let (name, is_public) = (deploy.name.clone(), deploy.public == Some(true));
        let is_changed = !self.deployment(&task.project, &name)?.keeps_access(deploy);

        let deployment = self.deployment_mut(&task.project, &name).ok()?;
        deployment.access =
            if is_public { DeploymentAccess::Public } else { DeploymentAccess::Private };
        if is_changed && is_public {
            deployment.keys_disabled_index = ctx.index;
        }
        let change = if is_public { "it is now public" } else { "it is no longer public" };
        is_changed.then(|| change.to_owned())
    }
}
