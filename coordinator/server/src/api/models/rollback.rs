//! Describes what a rollback changes besides the model.

use std::collections::BTreeSet;

use runyard_pipeline::{ModelAt, ModelRef};
use runyard_state::entity::{Deployment, PinTarget, Revision, RevisionState};
use runyard_state::{Command, ReleaseSubject, RollBackAlias, State};
use runyard_types::ProjectName;

/// Says that the deployment is pinned, or else that a commit can undo its rollback.
pub(super) fn pin_note(state: &State, deployment: &Deployment) -> Option<String> {
    let Deployment { project, name, .. } = deployment;
    let target = PinTarget::Deployment(name.clone());
    if state.pins_in(project).any(|pin| pin.target == target) {
        return Some(super::pins::describe_pinned(&target));
    }
    state.has_source_hold(project, name).then(|| format!(
        "a commit or new data can undo this rollback, even if it fixes nothing; to prevent that, run \
         `runyard pin {name} --reason TEXT`. With `version: 3` in the pipeline file, every rollback pins"
    ))
}

/// Warns if the replicas that serve again started before one of their secrets was changed.
pub(super) fn old_secret_note(state: &State, deployment: &Deployment) -> Option<String> {
    let Deployment { project, name, .. } = deployment;
    let serving =
        deployment.serving_revision().filter(|_| deployment.rolling_back_from.is_none())?;
    let replicas = state.replicas(project, name, serving.number);
    let oldest = replicas.filter_map(|replica| replica.running_attempt()?.started_at).min()?;
    let secret = serving.spec.secrets.keys().find(|secret| {
        state
            .secrets
            .get(&(project.clone(), (*secret).clone()))
            .is_some_and(|it| it.set_at > oldest)
    })?;
    Some(format!(
        "revision {} has the old value of secret {secret}; run `runyard deploy restart {name}`",
        serving.number
    ))
}

/// Names the deployments that still serve a release that was rolled back or has failed in this one.
pub(super) fn still_serving(state: &State, deployment: &Deployment) -> Vec<String> {
    let subject = ReleaseSubject::Deployment(&deployment.name);
    state.describe_remaining_deployments(&deployment.project, subject)
}

/// Says what became of the aliases under the `inputs:` of revision `from`.
pub(super) fn input_alias_notes(state: &State, deployment: &Deployment, from: u32) -> Vec<String> {
    let project = &deployment.project;
    let restored = deployment.rolling_revision().or(deployment.serving_revision());
    let (Some(bad), Some(good)) = (deployment.revision(from), restored) else { return Vec::new() };
    let changed = bad.spec.input_models().filter(|input| {
        matches!(input.0.at, ModelAt::Alias(_))
            && good.spec.input_models().all(|other| other != *input)
    });

    let notes = changed.filter_map(|(alias, bad_root)| {
        let version = state.model_at(project, &alias)?;
        if version.root != bad_root {
            return Some(format!("{alias} is now version {}", version.number));
        }

        let mut note = format!("{alias} stays at version {}", version.number);
        if let Some(owner) = state.other_deployment_of(deployment, &alias, bad_root) {
            note += &format!(", which {owner} serves");
            // For weights that are kept out, `still_serving` has the command.
            if !state.are_weights_kept_out(project, bad_root)
                && let Some(to) =
                    state.rollback_target_without(state.deployment(project, owner)?, bad_root)
            {
                note += &format!("; `runyard rollback {owner} --to {to}` returns both");
            }
        } else if let Some(to) = alias_rollback_target(state, project, &alias, good) {
            note += &format!("; `runyard rollback {alias} --to {to}` returns it too");
        }
        Some(note)
    });
    notes.collect()
}

/// Returns the version with the input of `good` to which `alias` can be rolled back now.
fn alias_rollback_target(
    state: &State,
    project: &ProjectName,
    alias: &ModelRef,
    good: &Revision,
) -> Option<u64> {
    let (_, root) = good.spec.input_models().find(|(input, _)| input == alias)?;
    let versions = state.model(project, &alias.name)?.versions.iter();
    versions.filter(|version| version.root == root).map(|version| version.number).rfind(|to| {
        let (project, alias, to) = (project.clone(), alias.clone(), Some(*to));
        let (principal, reason) = (String::new(), String::new());
        let rollback = RollBackAlias { project, alias, to, principal, reason };
        state.dry_run(Command::RollBackAlias(rollback)).is_ok()
    })
}

/// Names the inputs that differ between revision `from`, which was just rolled back, and its
/// replacement. The model and the commit may be the same in both.
pub(super) fn changed_inputs_note(deployment: &Deployment, from: u32) -> Option<String> {
    let rolled_back = deployment.revision(from)?;
    let restored = deployment.rolling_revision().or(deployment.serving_revision())?;

    let inputs = rolled_back.spec.inputs.iter().chain(&restored.spec.inputs);
    let names: BTreeSet<&str> = inputs.map(|input| input.resolved.name.as_str()).collect();
    let content = |revision: &Revision, name: &str| {
        let input = revision.spec.inputs.iter().find(|input| input.resolved.name == name)?;
        Some((input.resolved.source.clone(), input.include.clone()))
    };
    let changed: Vec<&str> = names
        .into_iter()
        .filter(|name| content(rolled_back, name) != content(restored, name))
        .collect();

    let noun = if changed.len() == 1 { "input" } else { "inputs" };
    (!changed.is_empty()).then(|| {
        format!("this undoes revision {from}'s change of the {noun} {}", changed.join(", "))
    })
}

/// Warns if the rollback of revision `from` selected a newer release. The user may only mean to go
/// forward, but the older release is no fallback any more.
pub(super) fn newer_target_note(deployment: &Deployment, from: u32) -> Option<String> {
    let rolled_back = deployment.revision(from).filter(|revision| {
        deployment.rolling_back_from == Some(from) || revision.state == RevisionState::RolledBack
    })?;
    let restored = deployment.rolling_revision().or(deployment.serving_revision())?;

    let older = original_number(deployment, rolled_back);
    let newer = original_number(deployment, restored);

    (older < newer).then(|| {
        format!(
            "this goes forward, but the older release of revisions {older} and {from} now counts as \
             rolled back, so no automatic rollback returns to it; if you need it again, run \
             `runyard rollback {} --to {older} --reason TEXT`",
            deployment.name
        )
    })
}

/// Returns the number of the revision that `revision` restarts, or else its own.
pub(super) fn original_number(deployment: &Deployment, revision: &Revision) -> u32 {
    let release_of = |revision: &Revision| revision.release.as_ref().map(|release| release.number);
    let original = deployment.current_revisions().iter().find(|earlier| {
        // The specs come last, because each comparison copies one.
        revision.may_be_restart()
            && earlier.state.has_served()
            && release_of(earlier) == release_of(revision)
            && earlier.spec.for_restart() == revision.spec
    });

    original.unwrap_or(revision).number
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::{ResolvedInput, ResolvedSource, WorkerInput};
    use runyard_state::{CommandReply, RevisionStep, Rollback};
    use runyard_test_state::StateFixture;
    use runyard_types::Digest;

    use super::*;

    fn input(name: &str, content: &[u8]) -> WorkerInput {
        let resolved = ResolvedInput {
            name: name.into(),
            source: ResolvedSource::Tree(Digest::of(content)),
            declared_source: String::new(),
            workspace_path: None,
            matrix_dir: None,
            warning: None,
            arch: None,
        };
        WorkerInput {
            resolved,
            include: Vec::new(),
            hub: None,
            chosen_patterns: Vec::new(),
            may_be_empty: false,
        }
    }

    #[test]
    fn note_names_only_the_inputs_that_differ() {
        let mut env = StateFixture::new();
        env.model();
        for number in [1, 2] {
            env.deploy(0, None);
            env.advance(number, RevisionStep::Serving);
        }
        let mut deployment = Deployment::clone(env.state.deployments.values().next().unwrap());
        assert_eq!(changed_inputs_note(&deployment, 1), None);

        deployment.revisions[0].spec.inputs = vec![input("base", b"a"), input("adapter", b"b")];
        deployment.revisions[1].spec.inputs = vec![input("base", b"a"), input("adapter", b"c")];
        let note = changed_inputs_note(&deployment, 1).unwrap();
        assert_eq!(note, "this undoes revision 1's change of the input adapter");
    }

    /// Rolls back, and returns the note about a newer target.
    fn roll_back(env: &mut StateFixture, to: Option<u32>) -> Option<String> {
        let reply = env.ok(Command::Rollback(Rollback {
            project: ProjectName::default_project(),
            deployment: "digits".parse().unwrap(),
            to,
            principal: "ann".into(),
            reason: "errors".into(),
        }));
        let CommandReply::Revision(from) = reply else { panic!("{reply:?}") };

        newer_target_note(env.state.deployments.values().next().unwrap(), from)
    }

    /// Makes revision 3 serve, after two that have stopped.
    fn with_three_revisions(mut env: StateFixture) -> StateFixture {
        env.model();
        for number in [1, 2, 3] {
            env.deploy(0, None);
            env.advance(number, RevisionStep::Serving);
            if number > 1 {
                env.advance(number - 1, RevisionStep::Retire);
            }
        }
        env
    }

    #[test]
    fn only_going_forward_warns_of_the_lost_fallback() {
        let mut env = with_three_revisions(StateFixture::new());

        assert_eq!(roll_back(&mut env, Some(1)), None);
        assert_eq!(roll_back(&mut env, Some(3)), None, "this undoes the rollback");
        assert_eq!(roll_back(&mut env, Some(1)), None);
        env.advance(5, RevisionStep::Serving);

        let note = roll_back(&mut env, Some(2)).unwrap();
        assert!(note.contains("revisions 1 and 5"), "{note}");
        assert!(note.contains("`runyard rollback digits --to 1 --reason TEXT`"), "{note}");
        env.advance(6, RevisionStep::Serving);

        assert_eq!(roll_back(&mut env, Some(1)), None);
    }
}
