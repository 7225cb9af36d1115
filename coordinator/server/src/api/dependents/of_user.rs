//! Finds the triggers, runs and API keys of a user who lacks the role for them, or is being removed.

use runyard_pipeline::{Pipeline, StageKind};
use runyard_proto::v1::Dependent;
use runyard_requests::auth::authorization::describe_operator_stage;
use runyard_state::entity::Role;

use super::DependentSearch;

impl DependentSearch<'_> {
    pub(super) fn of_user(&self, user: &str) -> Vec<Dependent> {
        let lacks = |role: Role| {
            self.is_removal || self.state.check_user_has_role(user, self.project, role).is_err()
        };
        let mut found = Vec::new();

        for (template, pipeline) in self.submitted_triggers() {
            let role = required_role(&pipeline);
            if template.principal != user || !lacks(role) {
                continue;
            }
            let trigger = format!("trigger {}", pipeline.name);
            let remedy = format!("another {} must submit the pipeline again", role.as_str());
            found.push(self.dependent(&trigger, "starts no more runs", &remedy));

            let effect = format!("keeps serving, but gets no more releases from {trigger}");
            for stage in &pipeline.stages {
                if let StageKind::Deploy(deploy) = &stage.kind {
                    found.push(self.dependent(&format!("deployment {}", deploy.name), &effect, ""));
                }
            }
        }

        for run in self.unfinished_runs().filter(|run| run.owner() == user) {
            let may_release = run.policy.no_promote.is_none();
            if lacks(if may_release { required_role(&run.pipeline) } else { Role::Submitter }) {
                let name = &run.name;
                let effect = if lacks(Role::Submitter) {
                    "starts no more tasks"
                } else {
                    "releases nothing"
                };
                let remedy = format!(
                    "take it over with `runyard cancel {name}`, then `runyard retry {name}`"
                );
                found.push(self.dependent(&format!("run {name}"), effect, &remedy));
            }
        }

        // A repository acts for no user, but a personal token ends with its owner's account at the forge.
        for repository in self.repositories().filter(|_| lacks(Role::Viewer)) {
            let settings = &repository.settings;
            let token = settings.credential.iter().filter(|_| settings.github_app.is_none());
            for name in token.chain(&settings.ssh_key) {
                let secret = self.state.secrets.get(&(self.project.clone(), name.clone()));
                if secret.is_some_and(|secret| secret.set_by == user) {
                    found.push(self.dependent(
                        &format!("repository {}", repository.name),
                        &format!("keeps polling with secret {name}, which {user} set"),
                        &format!("if it is personal, replace it with `runyard secrets set {name}`"),
                    ));
                }
            }
        }

        if lacks(Role::Operator) {
            found.extend(self.api_keys_of(user));
        }
        found
    }

    /// Returns the keys that `user` made. They stay valid, because clients in production may use them.
    fn api_keys_of(&self, user: &str) -> Vec<Dependent> {
        let project_wide = self.state.project_keys(self.project).map(|key| (None, key));
        let deployments = self.state.deployments.values().filter(|it| it.project == *self.project);
        let of_deployments = deployments
            .flat_map(|it| it.api_keys.iter().flatten().map(move |key| (Some(&it.name), key)));

        let keys = of_deployments.chain(project_wide).filter(|(_, (_, key))| key.principal == user);
        keys.map(|(deployment, (name, _))| {
            let (target, argument) = match deployment {
                Some(deployment) => (format!("deployment {deployment}"), deployment.as_str()),
                None => ("all deployments".to_owned(), "--project-wide"),
            };
            self.dependent(
                &format!("API key {name}"),
                &format!("was made by {user}, and still works for {target}"),
                &format!("revoke it with `runyard deploy keys rm {argument} {name}`"),
            )
        })
        .collect()
    }
}

fn required_role(pipeline: &Pipeline) -> Role {
    describe_operator_stage(pipeline).map_or(Role::Submitter, |_| Role::Operator)
}
