//! The oracle's own record of runs, approvals, weights and revisions.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::{Deployment, Revision, RevisionState, TaskState};
use runyard_state::{Command, EventKind, SubmitRun};
use runyard_types::{DeploymentName, Digest, RunName};

use super::observation::{Observation, RevisionChange, incumbent};
use super::sources::{self, Sources};
use crate::releases::PRODUCTION;
use crate::releases::repository::{CommitNumber, SimRepository, TRAINING_FILES};

#[derive(Debug, Clone, Default)]
pub(super) struct Ledger {
    /// The number of commands so far, which is the oracle's clock.
    pub(super) now: u64,
    /// The runs that have a gate or a deploy stage.
    pub(super) runs: BTreeMap<RunName, RunRecord>,
    /// When a stage last moved the alias, which gave it the age of that stage's run.
    pub(super) last_stage_move: u64,
    recipes: BTreeMap<Digest, Sources>,
    revisions: BTreeMap<(DeploymentName, u32), RevisionRecord>,
}

#[derive(Debug, Clone, Default)]
pub(super) struct RunRecord {
    pub(super) submitted_at: u64,
    /// Whether the run was submitted before the upgrade, and so without its commit's ancestry.
    pub(super) predates_rules: bool,
    pub(super) commit: Option<CommitNumber>,
    /// The version and the content of the dataset that it reads.
    data: Option<(u64, Digest)>,
    pub(super) is_triggered: bool,
    /// Whether a person started it, from a checkout or at a ref.
    is_by_hand: bool,
    pub(super) never_releases: bool,
    pub(super) has_gate: bool,
    pub(super) deploys: bool,
    pub(super) weights: Option<Digest>,
    /// When its gate passed `weights`.
    pub(super) passed_at: Option<u64>,
    /// The text of its last request for an approval. Empty for a stage's own `approval:`.
    pub(super) request: String,
    /// The stages that a person has approved, and that have not failed since.
    pub(super) approved: BTreeSet<String>,
    /// Whether a person has approved it despite an objection.
    pub(super) was_allowed: bool,
    /// Whether it has ever stopped short of production, or its model was rolled back there.
    has_stopped: bool,
}

#[derive(Debug, Clone, Default)]
pub(super) struct RevisionRecord {
    /// The newest run that deployed this server or found it unchanged. `None` if that is ambiguous.
    pub(super) holder: Option<RunName>,
    /// Whether the revision, or one that it copies, was proposed before the upgrade.
    pub(super) predates_rules: bool,
    /// Whether it has had all traffic.
    pub(super) has_served: bool,
    /// Whether the revision restarts an earlier one. Before state version 7, a revision that follows
    /// an alias counts too if it has an earlier revision's spec.
    pub(super) is_restart: bool,
}

impl Ledger {
    /// Records submissions, training, requests, approvals and passed gates.
    pub(super) fn record_runs(&mut self, seen: &Observation<'_>) {
        self.now += 1;
        for event in &seen.events {
            self.record_event(seen, event);
        }

        if let Some((run, stage)) = approval(seen.command)
            && let Some(run) = self.runs.get_mut(run)
        {
            run.approved.insert(stage.to_owned());
            run.was_allowed |= !run.request.is_empty();
        }

        for (run, stage, task) in seen.finished() {
            let Some(run) = self.runs.get_mut(run) else { continue };
            if task.state != TaskState::Succeeded {
                run.approved.remove(stage);
                run.has_stopped = true;
            } else if let Some(model) = task.result.outputs.get("model")
                // Only the first seed's model may be released.
                && !stage.contains("-seed")
            {
                run.weights = Some(model.root);
                self.recipes.insert(model.root, run.recipe(seen.repository));
            } else if stage == "gate" && !run.never_releases {
                run.passed_at = Some(self.now);
            }
        }
    }

    fn record_event(&mut self, seen: &Observation<'_>, event: &EventKind) -> Option<()> {
        match (event, seen.command) {
            (EventKind::RunSubmitted { run, .. }, Command::SubmitRun(submission)) => {
                let record = RunRecord::of(seen, run, submission, self.now)?;
                self.runs.insert(run.clone(), record);
            }
            (EventKind::AliasMoved { .. }, _) if seen.alias_request()?.run.is_some() => {
                self.last_stage_move = self.now;
            }
            (
                EventKind::GateDecided { task, summary, .. }
                | EventKind::GateOverridden { task, objections: summary, .. },
                _,
            ) => {
                self.runs.get_mut(task.run()?)?.request.clone_from(summary);
            }
            (EventKind::StageApprovalRequested { run, reason, .. }, _) => {
                self.runs.get_mut(run)?.request.clone_from(reason);
            }
            (EventKind::TaskSkipped { task, .. }, Command::Deploy(_)) => {
                let stage = seen.after.tasks.get(task)?.stage.as_ref()?;
                self.runs.get_mut(task.run()?)?.has_stopped |= stage.as_str() == "production";
            }
            _ => {}
        }
        Some(())
    }

    /// Records what the command has deployed, once the checks have accepted it.
    pub(super) fn record_results(&mut self, seen: &Observation<'_>) {
        for change in seen.revisions.iter().filter(|change| change.has_new_state()) {
            let key = (change.deployment.name.clone(), change.new.number);
            let mut record =
                self.revisions.remove(&key).unwrap_or_else(|| self.new_record(seen, *change));
            record.has_served |= change.new.state == RevisionState::Serving;
            self.revisions.insert(key, record);
        }

        for change in &seen.revisions {
            let Some(old) = change.old_deployment else { continue };
            if old.name.as_str() != PRODUCTION || !seen.is_rolled_back(*change) {
                continue;
            }
            let weights = Some(change.new.spec.model_root);
            for run in self.runs.values_mut().filter(|run| run.weights == weights) {
                run.has_stopped = true;
            }
        }

        if let Some((run, deployment, revision)) = seen.confirmed() {
            let mut record = self.revision(deployment, revision).clone();
            record.holder =
                record.holder.and_then(|holder| match self.is_older(seen, run, &holder) {
                    _ if !self.runs[run].has_gate && run.pipeline != holder.pipeline => {
                        Some(holder)
                    }
                    Some(false) => Some(run.clone()),
                    Some(true) if !self.was_asked_for(run, &holder) => Some(holder),
                    Some(true) | None => None,
                });
            self.revisions.insert((deployment.name.clone(), revision.number), record);
        }
    }

    /// A revision that follows an alias or restarts another one inherits that one's record.
    fn new_record(&self, seen: &Observation<'_>, change: RevisionChange<'_>) -> RevisionRecord {
        if let Some(run) = change.run() {
            let predates_rules =
                matches!(seen.command, Command::Deploy(it) if it.sources.is_none());
            let holder = Some(run.clone());
            return RevisionRecord { holder, predates_rules, ..RevisionRecord::default() };
        }

        let old = change.old_deployment.unwrap_or(change.deployment);
        let originals = old.revisions.iter().filter(|other| match seen.deployed() {
            Some(_) => old.serving == Some(other.number),
            None => other.spec.for_restart() == change.new.spec && other.state.has_served(),
        });
        let records = Vec::from_iter(originals.map(|original| self.revision(old, original)));
        let holder = records.first().and_then(|first| first.holder.clone());
        let is_clear = seen.has_rules() && records.iter().all(|other| other.holder == holder);
        RevisionRecord {
            holder: if is_clear { holder } else { None },
            predates_rules: records.iter().any(|record| record.predates_rules),
            has_served: false,
            is_restart: seen.deployed().is_none_or(|asked| !std::ptr::eq(asked.new, change.new))
                || !seen.records_followed_aliases() && change.deployment.is_restart(change.new),
        }
    }

    pub(super) fn revision(&self, deployment: &Deployment, revision: &Revision) -> &RevisionRecord {
        const UNKNOWN: &RevisionRecord = &RevisionRecord {
            holder: None,
            predates_rules: false,
            has_served: false,
            is_restart: false,
        };
        self.revisions.get(&(deployment.name.clone(), revision.number)).unwrap_or(UNKNOWN)
    }

    /// Returns the run whose release the deployment serves, unless that has stopped on staging.
    pub(super) fn holder_of(&self, deployment: &Deployment) -> Option<&RunName> {
        let holder = self.revision(deployment, incumbent(deployment)?).holder.as_ref()?;
        (deployment.name.as_str() == PRODUCTION || !self.runs[holder].has_stopped).then_some(holder)
    }

    /// Returns the sources of a model. An imported one has only its files.
    pub(super) fn recipe(&self, weights: Digest) -> Sources {
        self.recipes.get(&weights).cloned().unwrap_or_else(|| [("files", weights.short())].into())
    }

    /// Returns whether `run` is older than `other`, or `None` if the cluster cannot know.
    pub(super) fn is_older(
        &self,
        seen: &Observation<'_>,
        run: &RunName,
        other: &RunName,
    ) -> Option<bool> {
        let (run, other) = (self.runs.get(run)?, self.runs.get(other)?);
        if run.predates_rules || other.predates_rules {
            return None;
        }

        Some(match (run.commit.zip(other.commit), run.data.zip(other.data)) {
            (Some((own, theirs)), _) if seen.repository.is_ancestor(own, theirs) => true,
            (Some((own, theirs)), _) if seen.repository.is_ancestor(theirs, own) => false,
            (_, Some(((own, _), (theirs, _)))) if own != theirs => own < theirs,
            _ => run.submitted_at < other.submitted_at,
        })
    }

    /// Returns whether a third release is newer than `newer` and yet older than `run`. Ancestry,
    /// data and submission together are not a transitive order.
    pub(super) fn is_in_age_cycle(
        &self,
        seen: &Observation<'_>,
        run: &RunName,
        newer: &RunName,
    ) -> bool {
        self.runs.iter().any(|(name, third)| {
            third.passed_at.is_some()
                && self.is_older(seen, newer, name) == Some(true)
                && self.is_older(seen, name, run) == Some(true)
        })
    }

    /// Returns whether a person submitted `run` after `newer`.
    pub(super) fn is_deliberate(&self, run: &RunName, newer: &RunName) -> bool {
        self.runs[run].is_by_hand && self.runs[run].submitted_at > self.runs[newer].submitted_at
    }

    /// Returns whether a person has asked for `run` to replace `newer`, and confirmed that.
    pub(super) fn was_asked_for(&self, run: &RunName, newer: &RunName) -> bool {
        self.is_deliberate(run, newer) && self.runs[run].was_allowed
    }

    /// Returns the run whose gate has just passed a model for release.
    pub(super) fn just_passed(&self) -> Option<(&RunName, &RunRecord)> {
        self.runs.iter().find(|(_, run)| run.passed_at == Some(self.now))
    }
}

impl RunRecord {
    fn of(seen: &Observation<'_>, name: &RunName, submit: &SubmitRun, now: u64) -> Option<Self> {
        let [has_gate, deploys] =
            ["gate", "production"].map(|stage| submit.pipeline.stage(stage).is_some());
        let pin = seen.after.run(&submit.project, name)?.pinned.values().next();
        let mut commits = seen.repository.commits.iter();
        (has_gate || deploys).then(|| Self {
            submitted_at: now,
            predates_rules: !seen.has_rules()
                || submit.code_root.is_some() && submit.git.ancestry == Default::default(),
            commit: commits.position(|commit| commit.id == submit.git.commit),
            data: pin.map(|pin| (pin.number, pin.root)),
            is_triggered: submit.policy.trigger.is_some(),
            is_by_hand: submit.policy.automatic_trigger().is_none(),
            never_releases: submit.policy.no_promote.is_some(),
            has_gate,
            deploys,
            ..Self::default()
        })
    }

    fn recipe(&self, repository: &SimRepository) -> Sources {
        let Some((commit, (_, data))) = self.commit.zip(self.data) else {
            return [("command", "work".to_owned())].into();
        };
        let mut recipe = sources::of_files(&repository.commits[commit].files, &TRAINING_FILES);
        recipe.insert(sources::DATA, data.short());
        recipe
    }
}

/// Returns the run and the stage that the command approves.
pub(super) fn approval(command: &Command) -> Option<(&RunName, &str)> {
    match command {
        Command::ApproveGate(answer) if answer.approve => Some((answer.task.run()?, "gate")),
        Command::DecideStage(answer) if answer.approve => {
            Some((&answer.run, answer.stage.as_str()))
        }
        _ => None,
    }
}
