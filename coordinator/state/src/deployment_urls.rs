//! Which deployment a URL belongs to when several projects could claim it. The older claim wins, so
//! that no project can take or break another's URL.

use runyard_types::{DeploymentName, ProjectName, Protocol, TimestampMs};

use crate::entity::{Deployment, Revision, RevisionState};
use crate::state::State;

impl State {
    /// Returns the deployment that gets the requests for `/NAME/`.
    pub fn plain_name_owner(&self, name: &DeploymentName) -> Option<&Deployment> {
        // Before state version 5, several deployments could claim a name.
        let claimants = self
            .routed_deployments()
            .filter(|deployment| deployment.name == *name && !deployment.needs_project_in_url);
        claimants.min_by_key(|deployment| deployment.created_at())
    }

    /// Returns whether requests must name the project to reach this deployment, existing or not.
    pub fn needs_project_in_url(&self, project: &ProjectName, name: &DeploymentName) -> bool {
        let existing = self.deployment(project, name).filter(|existing| !existing.is_removed());
        existing.is_some_and(|existing| existing.needs_project_in_url)
            || self.plain_name_owner(name).is_some_and(|owner| owner.project != *project)
    }

    /// Returns the first segment of a deployment's path at a gateway: `NAME` or `NAME@PROJECT`.
    pub fn deployment_path(&self, project: &ProjectName, name: &DeploymentName) -> String {
        if self.needs_project_in_url(project, name) {
            format!("{name}@{project}")
        } else {
            name.to_string()
        }
    }

    /// Returns the deployment that gets the gRPC calls that name none.
    pub fn default_grpc_deployment(&self) -> Option<&Deployment> {
        let claims = self
            .routed_deployments()
            .filter_map(|deployment| Some((deployment.speaks_grpc_since()?, deployment)));
        claims.min_by_key(|(since, _)| *since).map(|(_, deployment)| deployment)
    }

    /// Returns other projects' deployments that are older than the claim of `deployment` to `host`.
    /// That name may be an alias of the gateway, under which their clients call them.
    pub fn deployments_older_than_host<'a>(
        &'a self,
        deployment: &'a Deployment,
        host: &String,
    ) -> impl Iterator<Item = &'a Deployment> + use<'a> {
        let mut revisions = deployment.current_revisions().iter();
        let first = revisions.find(|first| first.spec.options.traffic.hosts.contains(host));
        // A host name from before state version 5 has always taken all its requests.
        let claimed_at =
            first.filter(|first| first.release.is_some()).map(|first| first.created_at);

        self.routed_deployments().filter(move |other| {
            other.project != deployment.project && other.created_at() < claimed_at
        })
    }

    /// Returns the deployments that take requests.
    pub fn routed_deployments(&self) -> impl Iterator<Item = &Deployment> {
        self.deployments.values().map(|deployment| &**deployment).filter(|deployment| {
            let newest = deployment.current_revisions().last();
            newest.is_some_and(|newest| newest.spec.protocol != Protocol::None)
        })
    }
}

impl Deployment {
    fn created_at(&self) -> Option<TimestampMs> {
        self.current_revisions().first().map(|first| first.created_at)
    }

    /// Returns since when the deployment has had a gRPC revision without interruption.
    fn speaks_grpc_since(&self) -> Option<TimestampMs> {
        let is_grpc = |revision: &&Revision| revision.spec.protocol == Protocol::Grpc;
        let oldest_live = self
            .live_revisions()
            .find(is_grpc)
            .or_else(|| self.serving_or_stopped_for_capacity().filter(is_grpc))?;

        let predecessors = self.current_revisions().iter().rev().filter(|earlier| {
            earlier.number < oldest_live.number
                && (earlier.state.has_served() || earlier.state == RevisionState::RolledBack)
        });
        Some(predecessors.take_while(is_grpc).last().unwrap_or(oldest_live).created_at)
    }
}
