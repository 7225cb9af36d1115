//! The release policy: whether a cause may move an alias or change what a deployment serves.
//!
//! These functions only decide. Their callers carry the decision out.
//!
//! An alias's *settled* target is that of its last move that became final. The *holder* of an alias
//! or a deployment is the run whose release it has now. An *objection* is a reason why a person
//! must approve a change first.

use runyard_pipeline_model::{ApproverRole, Deploy, Gate, ModelAt, ModelRef, OnFail, Stage, Tier};
use runyard_types::FrozenText::ProtectedAlias;
use runyard_types::{AliasName, DeploymentName, Digest, ModelName, ProjectName, RunName, TaskKey};

use super::age::describe_later_date;
use super::hotfix::unjudged_files_objection;
use super::required_approval::meets_approval;
use crate::apply::release::DeploymentKey;
use crate::apply::release::rollbacks::Candidate;
use crate::entity::{
    Ancestor, GateDecision, GateVerdict, Objection, ObjectionKind, PinTarget, ReleaseOutcome,
    ReleaseSources, RequiredApproval, RevisionSpec, Role, Run, RunOrigin, RunPolicy, SourceSet,
    promoted_alias,
};
use crate::error::CommandError;
use crate::state::State;

/// A requested move of an alias.
#[derive(Debug, Clone, Copy)]
pub(in crate::apply::release) struct AliasChange<'a> {
    pub(crate) project: &'a ProjectName,
    pub(crate) model: &'a ModelName,
    pub(crate) alias: &'a AliasName,
    /// The model to point to, or `None` to remove the alias.
    pub(crate) root: Option<Digest>,
}

impl AliasChange<'_> {
    pub(in crate::apply::release) fn model_ref(&self) -> ModelRef {
        ModelRef { name: self.model.clone(), at: ModelAt::Alias(self.alias.clone()) }
    }
}

/// What asks to move an alias.
#[derive(Debug, Clone, Copy)]
pub(in crate::apply::release) enum AliasCause<'a> {
    /// A gate that has passed or is being approved, also in a retry.
    Gate { run: &'a Run, gate: &'a Gate, verdict: GateVerdict, sources: Option<&'a ReleaseSources> },
    /// A person, through the CLI or MLflow.
    Person,
    /// An admin who gave a reason.
    Override,
    /// A stage's MLflow call.
    Stage(&'a Run),
}

/// What asks a deployment to serve a revision.
#[derive(Debug, Clone, Copy)]
pub(in crate::apply::release) enum ServeCause<'a> {
    /// A deploy stage, also after an approval or in a retry.
    DeployStage {
        run: &'a Run,
        stage: &'a Stage,
        deploy: &'a Deploy,
        sources: Option<&'a ReleaseSources>,
        /// The leader's objections.
        questions: &'a [Objection],
    },
    /// The deployment's alias, which a person has moved.
    FollowedAlias,
    /// A rollback by a person, a gateway or an alarm. It is exempt from age and approval.
    Rollback,
}

/// The policy's answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::apply::release) enum Ruling {
    Allow,
    /// A person must approve it first.
    Ask(Vec<Objection>),
    /// The change is not made, for this reason, and its run goes on.
    Skip(String),
    /// The change is an error. The text has the cause and the remedy.
    Refuse(String),
}

impl Ruling {
    fn from_objections(objections: Vec<Objection>) -> Self {
        if objections.is_empty() { Self::Allow } else { Self::Ask(objections) }
    }
}

impl State {
    /// Returns whether only a gate moves the alias, so that a move by a stage of `run` is skipped.
    pub fn is_left_to_gate(
        &self,
        run: &Run,
        model: &runyard_types::ModelName,
        alias: &runyard_types::AliasName,
    ) -> bool {
        let name = AliasChange { project: &run.project, model, alias, root: None }.model_ref();
        let mut gated_aliases = run.pipeline.stages.iter().filter_map(promoted_alias);
        self.alias(&run.project, model, alias).is_some_and(|alias| alias.protected)
            || gated_aliases.any(|gated_alias| gated_alias == name)
            || run.policy.omitted_promotions.contains(&name)
    }

    /// Decides whether `cause` may move an alias.
    pub(in crate::apply::release) fn may_move_alias(
        &self,
        change: AliasChange<'_>,
        cause: AliasCause<'_>,
    ) -> Ruling {
        let project = change.project;
        let name = change.model_ref();
        let alias = self.alias(project, change.model, change.alias);
        let is_protected = alias.is_some_and(|alias| alias.protected);
        let exempt_revisions = &[];
        let rollback = change
            .root
            .and_then(|root| self.describe_blocking_rollback(project, root, exempt_revisions));

        match cause {
            AliasCause::Override => Ruling::Allow,
            AliasCause::Person => match rollback {
                Some(rollback) => Ruling::Refuse(format!(
                    "cannot set {name}: {rollback}; an admin can allow the model again with \
                     `--override-reason TEXT`"
                )),
                None if is_protected => Ruling::Refuse(format!(
                    "{name} {ProtectedAlias}: only its gate or a rollback can move it; an admin can \
                     override this by giving a reason"
                )),
                None => {
                    let target = PinTarget::Alias(name.clone());
                    self.pins_in(project).find(|pin| pin.target == target).map_or(
                        Ruling::Allow,
                        |pin| {
                            Ruling::Refuse(format!(
                                "cannot set {name}: {pin}; run `{}` first",
                                target.unpin_command()
                            ))
                        },
                    )
                }
            },
            AliasCause::Stage(run) => {
                if self.is_left_to_gate(run, change.model, change.alias) {
                    return Ruling::Skip("only a gate moves this alias".to_owned());
                }
                if let Err(reason) = self.check_may_change_registry(run, Role::Operator) {
                    return Ruling::Refuse(reason);
                }

                let holder = alias.and_then(|alias| alias.targets().settled?.origin);
                let (holder, origin) = (holder.as_deref(), run.origin());
                let is_earlier_day =
                    holder.is_some_and(|it| describe_later_date(&origin, it).is_some());
                let (newer, date_objections) =
                    match self.older_run_objections(run, &name.to_string(), holder) {
                        Ok(objections) if is_earlier_day => (None, objections),
                        _ => (
                            holder.and_then(|it| self.describe_newer_run(project, &origin, it)),
                            Vec::new(),
                        ),
                    };
                let newer = newer.map(|newer| format!("it was set by {newer}"));
                if let Some(reason) = rollback.or(newer) {
                    return Ruling::Skip(reason);
                }
                let pins = self.pins_on_move(run, &name).into_iter();
                let may_end_pin = false;
                Ruling::from_objections(
                    pins.map(|pin| Objection {
                        message: pin.to_string(),
                        ..pin.objection(may_end_pin)
                    })
                    .chain(self.reuse_objection(run, change.model, change.root))
                    .chain(date_objections)
                    .chain(change.root.and_then(|it| self.moved_back_objection(project, &name, it)))
                    .chain(
                        change
                            .root
                            .iter()
                            .flat_map(|it| self.cancelled_canary_objections(project, *it)),
                    )
                    .collect(),
                )
            }
            AliasCause::Gate { run, gate, verdict, sources } => {
                let Some(root) = change.root else { return Ruling::Allow };
                let settled = alias.and_then(|alias| alias.targets().settled);
                let holder = settled.as_ref().and_then(|target| target.origin.as_deref());
                let owner = alias.and_then(|alias| alias.owner.as_ref());
                let other_owner = owner.filter(|owner| **owner != run.name.pipeline);
                // With the same weights, another pipeline would still replace the champion's evaluation.
                let is_champion =
                    self.model_at(project, &name).is_some_and(|current| current.root == root)
                        && (other_owner.is_none() || !self.version_records_evaluations());
                let reuse = if self.is_hotfix_left_to_approval(run) {
                    None
                } else {
                    reusing_run_objection(run)
                };
                let is_hotfix = self.is_hotfix(run);
                let pins = self.pins_on_move(run, &name).into_iter();
                let pins = pins.map(|pin| pin.objection(!is_hotfix && pin.is_reached_by(run)));
                let mut objections = match self.older_run_objections(run, &name.to_string(), holder)
                {
                    // The weights stay. Whether the server may change is up to the deploy stage.
                    _ if is_champion && alias.is_some_and(|alias| !alias.is_pending()) => {
                        // If a hotfix waits here anyway, that approval also covers the pins.
                        let mut objections =
                            if is_hotfix && reuse.is_some() { pins.collect() } else { Vec::new() };
                        objections.extend(reuse);
                        return Ruling::from_objections(objections);
                    }
                    Ok(objections) => objections,
                    Err(reason) => return Ruling::Skip(reason),
                };

                if let Some(owner) = other_owner
                    && !(verdict == GateVerdict::Pass && compares_with(gate, &name))
                {
                    let message = format!(
                        "{name} belongs to pipeline {owner}, and this gate has not passed a \
                         comparison with it"
                    );
                    objections.push(Objection { kind: ObjectionKind::NotCompared, message });
                }

                let stops = pins.chain(self.cancelled_canary_objections(project, root));
                objections.extend(stops.filter(|it| !self.is_left_to_approval(run, &name, it)));
                objections.extend(reuse);
                objections.extend(self.alias_rollback_objection(project, root));
                objections.extend(self.moved_back_objection(project, &name, root));
                let candidate = Candidate { project, model: change.model, root, sources };
                let deployment = None;
                objections.extend(self.rollback_objections(candidate, deployment));
                Ruling::from_objections(objections)
            }
        }
    }

    /// Returns the alias that a gate of `pipeline` promotes to, and its owner, if that is another
    /// pipeline and no verdict of the gate can spare the promotion an approval.
    pub fn uncompared_foreign_alias(
        &self,
        project: &ProjectName,
        pipeline: &runyard_types::PipelineName,
        gate: &Gate,
    ) -> Option<(ModelRef, &runyard_types::PipelineName)> {
        let promote = gate.promote.as_ref()?;
        let owner = self.alias(project, &promote.model, &promote.alias)?.owner.as_ref()?;
        let alias =
            ModelRef { name: promote.model.clone(), at: ModelAt::Alias(promote.alias.clone()) };
        (owner != pipeline && !compares_with(gate, &alias)).then_some((alias, owner))
    }

    /// Decides whether `cause` may make the deployment `name` serve `spec`.
    pub(in crate::apply::release) fn may_serve(
        &self,
        (project, name): DeploymentKey<'_>,
        spec: &RevisionSpec,
        cause: ServeCause<'_>,
    ) -> Ruling {
        let deployment = self.deployment(project, name);
        let exempt_revisions = &[];

        match cause {
            ServeCause::Rollback => {
                if !self.is_model_blocked_in((project, name), spec.model_root) {
                    return Ruling::Allow;
                }
                let rollback =
                    self.describe_blocking_rollback(project, spec.model_root, exempt_revisions);
                rollback.map_or(Ruling::Allow, Ruling::Refuse)
            }
            ServeCause::FollowedAlias => {
                if let Err(reason) =
                    self.check_not_rolled_back((project, name), spec, exempt_revisions)
                {
                    return Ruling::Refuse(reason);
                }

                let required =
                    deployment.and_then(|deployment| self.missing_follow_approval(deployment));
                let mut objections = Vec::from_iter(
                    required.iter().map(|required| unapproved_objection(name, required)),
                );
                objections.extend(deployment.iter().flat_map(|it| self.follow_pin_objections(it)));
                Ruling::from_objections(objections)
            }
            ServeCause::DeployStage { run, stage, deploy, sources, questions } => {
                let mut objections = Vec::new();
                for holder in
                    deployment.iter().flat_map(|deployment| self.deployed_run_origins(deployment))
                {
                    match self.older_run_objections(run, name.as_str(), Some(holder)) {
                        Ok(age_objections) => objections.extend(age_objections),
                        Err(reason) => return Ruling::Skip(reason),
                    }
                }
                if let Err(reason) = self.check_deploy_stage(run, stage, deploy) {
                    return Ruling::Refuse(reason);
                }
                if let Some(reason) = self.describe_replaced_staging(run, stage) {
                    return Ruling::Skip(reason);
                }

                let required = self.required_approvals((project, name), Some(run));
                let missing =
                    required.iter().filter(|required| !meets_approval(run, stage, required));
                objections.extend(
                    missing
                        .max_by_key(|required| required.role)
                        .map(|required| unapproved_objection(name, required)),
                );
                objections.extend_from_slice(questions);
                let approved = run.approved_objections(stage);
                objections.retain(|objection| {
                    approved.iter().all(|accepted| accepted.kind != objection.kind)
                });

                let candidate =
                    Candidate { project, model: &spec.model, root: spec.model_root, sources };
                let approved =
                    self.approved_objections(run, run.upstream(stage).into_iter().chain([stage]));
                let more = self.deploy_objections(run, stage, deploy, spec).into_iter();
                let more = more.chain(self.rollback_objections(candidate, Some(name)));
                let more = more.chain(sources.and_then(unjudged_files_objection));
                let more = more.chain(spec.models().filter_map(|(alias, root)| {
                    self.replacement_objection(run, stage, (&alias, root))
                }));
                objections.extend(more.filter(|objection| !approved.contains(&objection.kind)));
                Ruling::from_objections(objections)
            }
        }
    }

    /// Returns the pins on a deploy stage that are not approved, and the objections to those weights of
    /// `spec` that the deployment does not serve yet.
    fn deploy_objections(
        &self,
        run: &Run,
        stage: &Stage,
        deploy: &Deploy,
        spec: &RevisionSpec,
    ) -> Vec<Objection> {
        let deployment = self.deployment(&run.project, &deploy.name);
        let serving = deployment.and_then(|it| it.serving_or_stopped_for_capacity());
        let new_models = Vec::from_iter(
            spec.models().filter(|(_, root)| !serving.is_some_and(|it| it.has_weights(*root))),
        );

        let mut objections = self.deploy_pin_objections(run, stage);
        let mut reused = (new_models.iter())
            .filter_map(|(model, root)| self.reuse_objection(run, &model.name, Some(*root)));
        if deploy.tier != Some(Tier::Staging) || !self.is_hotfix_left_to_approval(run) {
            objections.extend(reused.next().or_else(|| reusing_run_objection(run)));
        }
        for (model, root) in new_models {
            objections.extend(self.alias_rollback_objection(&run.project, root));
            objections.extend(self.cancelled_canary_objections(&run.project, root));
            objections.extend(self.failed_test_objections(run, &model, root));
        }
        objections
    }

    /// Returns an objection if `run` reuses results, or if the weights `root` were only ever registered
    /// from reused results, without a gate that would have asked.
    fn reuse_objection(
        &self,
        run: &Run,
        model: &ModelName,
        root: Option<Digest>,
    ) -> Option<Objection> {
        reusing_run_objection(run).or_else(|| {
            let versions = self.model(&run.project, model)?.versions.iter();
            let messages = versions.filter(|version| Some(version.root) == root).map(|version| {
                let reused = (version.made_from.iter())
                    .find(|it| matches!(it, Ancestor::Reused { is_same_work: false, .. }));
                let reused = reused.filter(|_| version.gate.is_none())?;
                Some(format!("{model}@{} was made from {reused}", version.number))
            });
            let message = messages.collect::<Option<Vec<_>>>()?.pop()?;
            Some(Objection { kind: ObjectionKind::Reused, message })
        })
    }

    /// Returns an objection if `run` is older than `holder`, the run whose release an alias or a
    /// deployment has now. `target` names that alias or deployment, and only appears in messages.
    ///
    /// # Errors
    /// Fails if no person can have meant to replace the newer release.
    pub(in crate::apply::release) fn older_run_objections(
        &self,
        run: &Run,
        target: &str,
        holder: Option<&RunOrigin>,
    ) -> Result<Vec<Objection>, String> {
        let Some(holder) = holder else { return Ok(Vec::new()) };
        let origin = run.origin();
        let newer = self.describe_newer_run(&run.project, &origin, holder);
        // An earlier day also asks if its commit is newer, or if a trigger started it.
        let later_date = describe_later_date(&origin, holder);
        let Some(cause) = newer.as_ref().or(later_date.as_ref()) else { return Ok(Vec::new()) };

        let message = format!("{target} has the release of {cause}");
        let is_by_hand =
            run.policy.automatic_trigger().is_none() && run.policy.data_firing.is_none();
        let may_ask = is_by_hand || later_date.is_some() && !holder.descends_from(&origin);
        if newer.is_some() && (!may_ask || run.policy.submission_number <= holder.submission_number)
        {
            return Err(message);
        }

        // One approval covers the alias and all deployments, as they were when it was asked for.
        let is_approved = (self.approved_objections(run, &run.pipeline.stages).iter()).any(
            |kind| matches!(kind, ObjectionKind::Older(newest) if *newest >= holder.submission_number),
        );
        let objection = Objection { kind: ObjectionKind::Older(holder.submission_number), message };
        Ok(if is_approved { Vec::new() } else { vec![objection] })
    }

    /// Returns the objections that a person has approved at these gates and deploy stages.
    pub(in crate::apply::release) fn approved_objections<'a>(
        &self,
        run: &Run,
        stages: impl IntoIterator<Item = &'a Stage>,
    ) -> Vec<ObjectionKind> {
        let mut kinds = Vec::new();
        for stage in stages {
            let gate = self.result_task(run, &stage.name).and_then(|task| task.gate.as_deref());
            let gate = gate.filter(|gate| gate.decision == GateDecision::Approved);
            let objections =
                gate.iter().flat_map(|gate| &gate.objections).chain(run.approved_objections(stage));
            kinds.extend(objections.map(|objection| objection.kind.clone()));
        }
        kinds
    }

    /// Returns the objection with which a gate waits instead of rejecting, if its commit goes back
    /// from the champion to the model of an earlier release.
    pub(in crate::apply::release) fn restore_objection(
        &self,
        run: &Run,
        change: AliasChange<'_>,
        sources: &ReleaseSources,
    ) -> Option<Objection> {
        let champion = self.alias(change.project, change.model, change.alias)?.targets().settled?;
        let champion_root =
            self.model(change.project, change.model)?.version(champion.version)?.root;
        let holder = champion.origin?;
        let is_later_commit = run.origin().descends_from(&holder);
        let unnamed_target = "";
        let is_earlier_commit_by_hand = holder.descends_from(&run.origin())
            && run.policy.no_promote.is_none()
            && self.older_run_objections(run, unnamed_target, Some(&holder)).is_ok();
        if Some(champion_root) == change.root || !(is_later_commit || is_earlier_commit_by_hand) {
            return None;
        }

        // A candidate that matches the champion's sources equally well is a retraining, not a restore.
        let champion_sources = self.known_sources(change.project, change.model, champion_root);
        let is_restored = |earlier: &ReleaseSources| {
            [SourceSet::has_same_code_and_data, SourceSet::has_same_code].iter().any(|is_same| {
                is_same(&earlier.model, &sources.model)
                    && !champion_sources
                        .is_some_and(|champion| is_same(&champion.model, &sources.model))
            })
        };
        let restored = self.releases_of(change.project, change.model).find(|release| {
            release.model == change.model_ref()
                && release.outcome == ReleaseOutcome::Released
                && release.rollbacks.is_empty()
                && (Some(release.root) == change.root
                    || release.sources.as_deref().is_some_and(is_restored))
        })?;

        let message = format!(
            "the model did not pass, but this commit restores {}@{}, which was live before",
            change.model, restored.version?
        );
        Some(Objection { kind: ObjectionKind::Restores, message })
    }

    /// Like [`Self::restore_objection`], for a later commit that has the champion's weights and the
    /// `evaluation` of an earlier release, such as the revert of a prompt.
    pub(in crate::apply::release) fn evaluation_restore_objection(
        &self,
        run: &Run,
        gate: &TaskKey,
        evaluation: Digest,
    ) -> Option<Objection> {
        let stage = run.stage_of(gate)?;
        let (alias, root) = (promoted_alias(stage)?, self.gate_candidate(run, stage)?);
        let restored = self.releases_of(&run.project, &alias.name).find(|release| {
            (&release.model, release.root, release.evaluation_key())
                == (&alias, root, Some(evaluation))
                && release.outcome == ReleaseOutcome::Released
                && release.rollbacks.is_empty()
        })?;
        let champion = self.alias_targets(restored.alias_key()?).settled?;

        let is_revert = Some(champion.version) == restored.version
            && self.alias_evaluation_key(&run.project, &alias) != Some(evaluation)
            && run.origin().descends_from(&*champion.origin?);
        let message = format!(
            "the model did not pass, but this commit restores the release of {}, which was live before",
            restored.evaluation.as_ref()?.gate.run()?
        );
        is_revert.then_some(Objection { kind: ObjectionKind::Restores, message })
    }

    /// Refuses to retry a repository's release once a newer commit has started, unless that commit
    /// superseded it and may itself have failed.
    pub(in crate::apply) fn check_may_retry(
        &self,
        project: &ProjectName,
        run: &RunName,
        policy: &RunPolicy,
    ) -> Result<(), CommandError> {
        let Some(trigger) = policy.release_trigger() else { return Ok(()) };

        let repository = self.repository(project, &trigger.repository);
        match repository
            .and_then(|repository| repository.newest_release_runs.get(&trigger.release_line()))
        {
            Some((newer, commit)) if *commit != trigger.commit && !policy.was_superseded => {
                Err(CommandError::precondition(format!(
                    "cannot retry {run}: {newer} has started for a newer commit, and an older commit \
                     is never released after a newer one; retry {newer}, or use `runyard rollback`"
                )))
            }
            _ => Ok(()),
        }
    }

    /// Checks that the run's owner may still promote and deploy.
    ///
    /// # Errors
    /// Returns a message that says what the owner lacks and how to proceed.
    pub fn check_may_release(&self, run: &Run) -> Result<(), String> {
        if let Some(reason) = &run.policy.no_promote {
            return Err(format!("the run may not promote or deploy: {reason}"));
        }
        self.check_owner_has_role(run, Role::Operator).map_err(|problem| {
            format!("{problem}; an operator can resume it with `runyard retry {}`", run.name)
        })
    }

    /// Checks that the run's stages may make a change to the registry that needs `role`.
    ///
    /// # Errors
    /// Returns the cause and the remedy.
    pub fn check_may_change_registry(&self, run: &Run, role: Role) -> Result<(), String> {
        if let Some(reason) = &run.policy.no_promote {
            return Err(format!(
                "run {} may not change the model registry: {reason}. Register the model with an \
                 output's `register:`, which such runs skip, or catch this MlflowException",
                run.name
            ));
        }
        self.check_running_task_has_role(run, role)
    }
}

/// Returns the role that may approve all of `objections`.
pub(in crate::apply::release) fn approver_role(objections: &[Objection]) -> ApproverRole {
    let roles = objections.iter().map(|objection| match objection.kind {
        ObjectionKind::Unapproved(role) => role,
        ObjectionKind::RolledBack(_)
        | ObjectionKind::Older(_)
        | ObjectionKind::NotCompared
        | ObjectionKind::Pinned { .. }
        | ObjectionKind::RolledBackWeights(_)
        | ObjectionKind::CancelledCanary(_)
        | ObjectionKind::FailedTest(_)
        | ObjectionKind::Reused
        | ObjectionKind::UnjudgedFiles
        | ObjectionKind::NotPassedAgainst(_)
        | ObjectionKind::ChampionScoresWorse
        | ObjectionKind::HoldoutOutdated(_)
        | ObjectionKind::ShorterKeep
        | ObjectionKind::SkippedSteps(_)
        | ObjectionKind::Restores => ApproverRole::Operator,
    });
    roles.max().unwrap_or(ApproverRole::Operator)
}

pub(super) fn reusing_run_objection(run: &Run) -> Option<Objection> {
    let stages = run.policy.reuses.as_ref()?.stages.iter();
    let stages = Vec::from_iter(stages.map(|(name, reused)| format!("{}/{name}", reused.run)));
    let message = format!(
        "this run reuses the results of {}, which its code did not make",
        stages.join(", ")
    );
    Some(Objection { kind: ObjectionKind::Reused, message })
}

/// Returns whether the gate rejects a model that is worse than `alias`.
pub(super) fn compares_with(gate: &Gate, alias: &ModelRef) -> bool {
    gate.against.as_ref().is_some_and(|against| against.model == *alias)
        && gate
            .checks
            .values()
            .any(|check| check.margin.is_some() && check.on_fail == OnFail::Reject)
}

fn unapproved_objection(deployment: &DeploymentName, required: &RequiredApproval) -> Objection {
    let RequiredApproval { role, pipeline, stage } = required;
    let message = format!(
        "releases to {deployment} need approval, because stage {stage} of pipeline {pipeline} has \
         `approval: {}`",
        role.as_str()
    );
    Objection { kind: ObjectionKind::Unapproved(*role), message }
}
