//! Says what a rollback would do, by applying it to a copy of the state.

use std::collections::BTreeSet;

use runyard_pipeline::{ModelAt, ModelRef};
use runyard_proto::v1::RollbackPreview;
use runyard_state::entity::{Deployment, Model};
use runyard_state::{Command, EntryTimestamp, RollBackAlias, Rollback, State};
use runyard_types::states::VersionStatus;
use runyard_types::{AliasName, DurationMs};

use super::rollback::original_number;
use super::standing;

/// The number of revisions that one request may ask about. A deployment keeps all its revisions.
pub(super) const PREVIEWS_MAX: usize = 20;

/// Returns the effect of a rollback by `caller`, unless it would be refused or would only start the
/// current release again.
pub(super) fn preview(
    state: &State,
    deployment: &Deployment,
    caller: &str,
    to: Option<u32>,
) -> Option<RollbackPreview> {
    let Deployment { project, name, .. } = deployment;
    let apply = |reason: &str| {
        let (project, deployment) = (project.clone(), name.clone());
        let (principal, reason) = (caller.to_owned(), reason.to_owned());
        applied(state, Command::Rollback(Rollback { project, deployment, to, principal, reason }))
    };
    let without_reason = apply("");
    let needs_reason = without_reason.is_none();
    let after = without_reason.or_else(|| apply("a reason"))?;

    let changed = after.deployment(project, name)?;
    let leaving = deployment.rolling_revision().or(deployment.serving_revision())?;
    let restored = changed.rolling_revision().or(changed.serving_revision())?;
    let original = original_number(changed, restored);
    if original == original_number(deployment, leaving) {
        return None;
    }

    let restarts = deployment.revision(restored.number).is_none();
    let marked = |state: &State| marked_models(state, deployment, original);
    Some(RollbackPreview {
        revision: if restarts { to.unwrap_or(original) } else { restored.number },
        restarts,
        needs_reason,
        marked_models: marked(&after).difference(&marked(state)).cloned().collect(),
    })
}

/// Returns the version to which a rollback by `caller` would take an alias, unless it would be refused.
pub(super) fn alias_target(
    state: &State,
    model: &Model,
    name: &AliasName,
    caller: &str,
) -> Option<u64> {
    let command = RollBackAlias {
        project: model.project.clone(),
        alias: ModelRef { name: model.name.clone(), at: ModelAt::Alias(name.clone()) },
        to: None,
        principal: caller.to_owned(),
        reason: String::new(),
    };
    let after = applied(state, Command::RollBackAlias(command))?;
    Some(after.model(&model.project, &model.name)?.aliases.get(name)?.version)
}

fn applied(state: &State, command: Command) -> Option<State> {
    let at = EntryTimestamp { wall: state.clock.wall, delta: DurationMs::ZERO };
    let mut copy = state.clone();
    copy.apply(0, at, command).outcome.is_ok().then_some(copy)
}

/// Returns the rolled-back versions, as `NAME@VERSION`, among the models of revision `first` and
/// the later ones.
fn marked_models(state: &State, deployment: &Deployment, first: u32) -> BTreeSet<String> {
    let revisions = deployment.current_revisions().iter().filter(|it| it.number >= first);
    let used = revisions.flat_map(|it| it.spec.models());
    let (names, roots): (BTreeSet<_>, BTreeSet<_>) = used.map(|(it, root)| (it.name, root)).unzip();

    let mut marked = BTreeSet::new();
    for model in names.iter().filter_map(|name| state.model(&deployment.project, name)) {
        for version in model.versions.iter().filter(|it| roots.contains(&it.root)) {
            if standing::status(state, model, version) == VersionStatus::RolledBack {
                marked.insert(format!("{}@{}", model.name, version.number));
            }
        }
    }
    marked
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use runyard_state::entity::{ModelVersion, RevisionSpec};
    use runyard_state::{AdvanceRevision, Deploy, RevisionStep};
    use runyard_test_state::StateFixture;
    use runyard_types::{Digest, ProjectName, TimestampMs};

    use super::*;

    fn region(env: &StateFixture, name: &str) -> Deployment {
        let name = name.parse().expect("a name");
        let found = env.state.deployment(&ProjectName::default_project(), &name);
        Deployment::clone(found.expect("a deployment"))
    }

    fn advance(env: &mut StateFixture, name: &str, revision: u32, to: RevisionStep) {
        let (project, deployment) = (ProjectName::default_project(), name.parse().expect("a name"));
        let reason = String::new();
        let command = AdvanceRevision { project, deployment, revision, to, reason };
        env.ok(Command::AdvanceRevision(command));
    }

    /// In `eu` and `us`, revision 1 has version 1 and is retired. Revision 2 has version 2 and is
    /// warm, and revision 3, which serves, changed only the server.
    fn two_regions() -> StateFixture {
        let mut env = StateFixture::new();
        env.model();
        env.deploy(0, None);
        let first = region(&env, "digits").revisions[0].spec.clone();
        let key = (ProjectName::default_project(), first.model.clone());
        let model = Arc::make_mut(env.state.models.get_mut(&key).expect("a model"));
        let model_root = Digest::of(b"second");
        model.versions.push_back_mut(ModelVersion::new(2, model_root, TimestampMs(0)));
        let second = RevisionSpec { model_version: 2, model_root, ..first.clone() };
        let third = RevisionSpec { command: "another server".into(), ..second.clone() };

        for name in ["eu", "us"] {
            for (number, spec) in [(1, &first), (2, &second), (3, &third)] {
                // State version 4 deploys without a release.
                let version = std::mem::replace(&mut env.state.version, 4);
                env.ok(Command::Deploy(Box::new(Deploy {
                    project: ProjectName::default_project(),
                    deployment: name.parse().expect("a name"),
                    spec: spec.clone(),
                    task: None,
                    changed_servers: Vec::new(),
                    questions: Vec::new(),
                    sources: None,
                })));
                env.state.version = version;
                advance(&mut env, name, number, RevisionStep::Serving);
                if number == 2 {
                    advance(&mut env, name, 1, RevisionStep::Retire);
                }
            }
        }
        env
    }

    fn announced(env: &StateFixture, name: &str, to: Option<u32>) -> Option<RollbackPreview> {
        preview(&env.state, &region(env, name), "ann", to)
    }

    /// Rolls back, checks that this does what was announced, and returns the announcement.
    #[track_caller]
    fn roll_back(env: &mut StateFixture, name: &str, to: Option<u32>) -> RollbackPreview {
        let marked = |env: &StateFixture| -> BTreeSet<String> {
            let versions = env.state.models.values().flat_map(|model| model.versions.iter());
            let marked = versions.filter(|it| it.status == VersionStatus::RolledBack);
            marked.map(|it| format!("digits@{}", it.number)).collect()
        };
        let command = |reason: &str| {
            Command::Rollback(Rollback {
                project: ProjectName::default_project(),
                deployment: name.parse().expect("a name"),
                to,
                principal: "ann".into(),
                reason: reason.into(),
            })
        };
        let said = announced(env, name, to).expect("a preview");
        let (before, marked_before) = (region(env, name), marked(env));

        assert_eq!(env.apply(command("")).outcome.is_err(), said.needs_reason);
        if said.needs_reason {
            env.ok(command("it was fine"));
        }

        let after = region(env, name);
        let target = before.revision(said.revision).expect("a revision");
        match after.rolling_revision() {
            Some(restart) => assert!(said.restarts && restart.spec == target.spec.for_restart()),
            None => assert!(!said.restarts && after.serving == Some(said.revision)),
        }
        let newly_marked: Vec<_> = marked(env).difference(&marked_before).cloned().collect();
        assert_eq!(newly_marked, said.marked_models);
        said
    }

    #[test]
    fn rollback_of_only_the_server_is_announced_to_mark_nothing() {
        let mut env = two_regions();
        assert_eq!(announced(&env, "us", Some(3)), None, "it serves");

        let said = roll_back(&mut env, "us", None);
        assert_eq!(said, RollbackPreview { revision: 2, ..Default::default() });
        assert_eq!(announced(&env, "us", Some(3)), None, "it was rolled back");
    }

    #[test]
    fn only_the_first_region_is_announced_to_mark_the_model() {
        let mut env = two_regions();

        assert_eq!(roll_back(&mut env, "us", Some(1)).marked_models, ["digits@2"]);
        assert_eq!(announced(&env, "us", None), None, "a rollback is under way");
        assert_eq!(roll_back(&mut env, "eu", Some(1)).marked_models, [""; 0]);
    }

    #[test]
    fn marked_model_is_announced_to_need_a_reason() {
        let mut env = two_regions();
        assert!(!roll_back(&mut env, "us", Some(1)).needs_reason);
        advance(&mut env, "us", 4, RevisionStep::Serving);

        assert_eq!(announced(&env, "us", Some(1)), None, "revision 4 is its restart");
        assert!(roll_back(&mut env, "us", Some(2)).needs_reason);
    }
}
