//! Rule 4: a rollback holds, by the sources of what was rolled back.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::Revision;
use runyard_state::{Command, Rollback};
use runyard_types::{DeploymentName, Digest, RunName};

use super::ledger::{Ledger, approval};
use super::observation::{Observation, RevisionChange, champion_in, incumbent};
use super::sources::{self, Sources, changes_suspect};
use crate::releases::repository::SERVER_FILES;
use crate::summary::ReleaseCounts;

/// A model and its server.
#[derive(Debug, Clone, Default)]
struct ReleaseContent {
    weights: Option<Digest>,
    model: Sources,
    server: Sources,
}

/// A rollback that no person has lifted.
#[derive(Debug, Clone)]
struct Hold {
    bad: ReleaseContent,
    /// Empty if there was nothing to return to.
    good: ReleaseContent,
    /// The revision of `good`.
    restored: Option<RevisionKey>,
    /// Whether both come from gated runs after the upgrade, whose sources the cluster must know.
    has_known_sources: bool,
    /// Whether either was deployed before the upgrade. The cluster then knows only their weights.
    predates_rules: bool,
    /// Whether another revision served between the two. A change to that one's sources is no fix.
    skips_revision: bool,
    /// The runs whose approver was shown this rollback. The first to go live lifts it.
    approved_runs: BTreeSet<RunName>,
}

type RevisionKey = (DeploymentName, u32);

#[derive(Debug, Clone, Default)]
pub(super) struct HoldCheck {
    holds: BTreeMap<RevisionKey, Hold>,
    /// The sources of every model that was ever rolled back, or whose rollout was paused.
    pub(super) doubted: BTreeSet<Sources>,
}

impl HoldCheck {
    pub(super) fn check(
        &mut self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        self.lift(seen, ledger, counts);
        if seen.has_rules() {
            self.check_releases(seen, ledger, counts)?;
        }

        // One command may roll back a canary and the serving revision, in either order.
        let mut changes = seen.revisions.clone();
        changes.sort_by_key(|change| seen.rollback_position(*change));
        for change in changes {
            let is_rolled_back = seen.is_rolled_back(change);
            if is_rolled_back {
                self.check_target(seen, ledger, change)?;
                self.add(seen, ledger, change);
                self.doubt_skipped(seen, ledger, change);
            } else if change.is_superseded_while_paused()
                && !ledger.revision(change.deployment, change.new).is_restart
            {
                self.add(seen, ledger, change);
            }
            if is_rolled_back || change.new.progress.paused_by.is_some() {
                self.doubted.insert(ledger.recipe(change.new.spec.model_root));
            }
        }
        Ok(())
    }

    /// `rollback --to` also rolls back the releases between its target and the one that it leaves.
    fn doubt_skipped(
        &mut self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        change: RevisionChange<'_>,
    ) {
        let Command::Rollback(Rollback { to: Some(to), .. }) = seen.command else { return };
        let skipped = (change.deployment.revisions.iter())
            .filter(|it| *to < it.number && it.number < change.new.number && it.state.has_served());
        let recipe = |revision: &Revision| ledger.recipe(revision.spec.model_root);
        let restored = change.deployment.revision(*to).map(recipe);
        self.doubted.extend(skipped.map(recipe).filter(|it| Some(it) != restored.as_ref()));
    }

    /// Checks each release that takes the alias, starts a revision or gains traffic.
    fn check_releases(
        &self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        let mut advancing = Vec::new();
        if let Some((name, run)) = ledger.just_passed()
            && run.deploys
            && seen.has_champion_changed()
            && champion_in(seen.after) == run.weights
        {
            advancing.extend(ReleaseContent::of_run(seen, ledger, name).map(|it| (name, it, None)));
        }
        for change in &seen.revisions {
            if let Some(run) = change.run()
                && change.has_new_state()
                && change.old.is_none_or(|old| old.state.is_rolling())
                && change.new.state.wants_replicas()
            {
                // Another deployment's rollback counts if the cluster knows the run's server for it.
                let has_all_servers = ledger.runs[run].has_gate && !ledger.runs[run].predates_rules;
                let only = (!has_all_servers).then_some(&change.deployment.name);
                advancing.push((run, ReleaseContent::of_revision(seen, ledger, change.new), only));
            }
        }

        for (run, content, only) in advancing {
            for ((deployment, number), hold) in &self.holds {
                if only.is_none_or(|only| only == deployment)
                    && !hold.approved_runs.contains(run)
                    && hold.keeps_out(&content)
                {
                    return Err(format!(
                        "{run} goes out unasked with {content:?}, although revision {number} of \
                         {deployment} was rolled back: {hold:?}"
                    ));
                }
            }
            if !self.holds.is_empty() {
                counts.count("fix went out unasked");
            }
        }
        Ok(())
    }

    /// Checks that a plain `rollback` does not stop at the same sources if an earlier release differs.
    fn check_target(
        &self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        change: RevisionChange<'_>,
    ) -> Result<(), String> {
        let (Command::Rollback(rollback), Some(old), Some(good)) =
            (seen.command, change.old_deployment, seen.restored(change))
        else {
            return Ok(());
        };
        let mut earlier =
            old.current_revisions().iter().filter(|other| other.number <= change.new.number);
        if rollback.to.is_some()
            || old.rolling_revision().is_some()
            || earlier.clone().any(|other| ledger.revision(old, other).predates_rules)
        {
            return Ok(());
        }

        let bad = ReleaseContent::of_revision(seen, ledger, change.new);
        let differs = |other: &Revision| {
            !ReleaseContent::of_revision(seen, ledger, other).has_sources_of(&bad)
        };
        let better = earlier.find(|other| {
            let is_doubted = self.doubted.contains(&ledger.recipe(other.spec.model_root));
            other.state.has_served() && !is_doubted && differs(other)
        });
        match better {
            Some(Revision { number, .. }) if !differs(good) => {
                Err(format!("{change} was rolled back to the same sources, but {number} differs"))
            }
            _ => Ok(()),
        }
    }

    fn add(&mut self, seen: &Observation<'_>, ledger: &Ledger, change: RevisionChange<'_>) {
        let RevisionChange { deployment, new: bad, .. } = change;
        let mut earlier = deployment.revisions.iter().filter(|other| other.number < bad.number);
        let beside = change
            .old_deployment
            .and_then(|old| old.revision(old.serving.or(old.stopped_for_capacity)?))
            .filter(|serving| serving.number != bad.number);
        let good = seen
            .restored(change)
            .or(beside)
            .or_else(|| earlier.rfind(|other| other.state.has_served()));

        let has_known_sources = [Some(bad), good].iter().all(|revision| {
            let run = revision.and_then(|revision| ledger.runs.get(revision.task.as_ref()?.run()?));
            run.is_some_and(|run| run.has_gate && !run.predates_rules)
        });
        let predates_rules = [Some(bad), good]
            .into_iter()
            .flatten()
            .any(|revision| ledger.revision(deployment, revision).predates_rules);
        let skips_revision = change.old_deployment.zip(good).is_some_and(|(old, good)| {
            let between = good.number + 1..bad.number;
            old.revisions.iter().any(|it| between.contains(&it.number) && it.state.has_served())
        });
        let content = |revision| ReleaseContent::of_revision(seen, ledger, revision);
        let restored = good.map(|good| (deployment.name.clone(), good.number));
        let (key, good) = ((deployment.name.clone(), bad.number), good.map(content));
        // After an alarm during a rollout, the same rollback is seen again when the revision leaves.
        let approved_runs = self.holds.remove(&key).map(|it| it.approved_runs).unwrap_or_default();
        let hold = Hold {
            bad: content(bad),
            good: good.unwrap_or_default(),
            restored,
            has_known_sources,
            predates_rules,
            skips_revision,
            approved_runs,
        };

        self.holds.retain(|(name, _), earlier| {
            *name != deployment.name || !earlier.is_replaced_by(&hold, seen)
        });
        self.holds.insert(key, hold);
    }

    /// Forgets the rollbacks that a person has overruled with this command.
    fn lift(&mut self, seen: &Observation<'_>, ledger: &Ledger, counts: &mut ReleaseCounts) {
        if let Some((run, _)) = approval(seen.command) {
            for (key, hold) in &mut self.holds {
                // If a later rollback skips the restored revision, that one's hold replaces a hold
                // without suspects.
                let successor =
                    hold.restored.iter().filter(|_| hold.bad.has_sources_of(&hold.good));
                if successor.chain([key]).any(|it| names_rollback(&ledger.runs[run].request, it)) {
                    hold.approved_runs.insert(run.clone());
                    counts.count("approved despite a rollback");
                }
            }
        }
        let final_gate = ledger.just_passed().filter(|(_, run)| !run.deploys).map(|(name, _)| name);
        if let Some(run) = seen.succeeded("production").or(final_gate) {
            self.holds.retain(|_, hold| !hold.approved_runs.contains(run));
        }

        if let Some(request) = seen.alias_request().filter(|request| request.is_override) {
            self.holds.retain(|_, hold| hold.bad.weights != request.weights);
        }

        if let Command::Rollback(rollback) = seen.command
            && let Some(old) = seen.before.deployment(&rollback.project, &rollback.deployment)
            && let Some(new) = seen.after.deployment(&rollback.project, &rollback.deployment)
        {
            let named = rollback.to.and_then(|to| old.revision(to));
            let allowed = if rollback.reason.is_empty() { None } else { named };
            let undone = old.rolling_back_from.and_then(|left| old.revision(left)).filter(|left| {
                incumbent(new).is_some_and(|now| now.spec.for_restart() == left.spec.for_restart())
            });
            let undone = undone.filter(|_| named.is_some() || !seen.has_rules());
            for revision in allowed.into_iter().chain(undone) {
                self.holds.retain(|_, hold| hold.bad.weights != Some(revision.spec.model_root));
            }
        }

        // Before the upgrade, a rollback lasts only until the next release or removal.
        let is_removal = matches!(seen.command, Command::RemoveDeployment(_));
        if !seen.has_rules()
            && (is_removal || seen.deployed().is_some() || ledger.just_passed().is_some())
        {
            self.holds.clear();
        }

        // A release that was already rolling out at such a rollback counts as the next one.
        if seen.starts_rules() {
            for deployment in seen.before.deployments.values() {
                for next in deployment.rolling_revision().into_iter().chain(incumbent(deployment)) {
                    self.holds.retain(|(name, number), _| {
                        *name != deployment.name || next.task.is_none() || next.number <= *number
                    });
                }
            }
        }
    }

    /// Returns a rollback for which the run's gate waits, although the run changes the only part,
    /// model or server, that was new in the rolled-back release.
    pub(super) fn needless_objection(
        &self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        run: &RunName,
    ) -> Option<&RevisionKey> {
        let content = ReleaseContent::of_run(seen, ledger, run)?;
        let needless = self.holds.iter().find(|(key, hold)| {
            hold.has_known_sources
                && !hold.skips_revision
                && (hold.bad.weights == hold.good.weights || hold.bad.server == hold.good.server)
                && hold.bad.weights != content.weights
                && names_rollback(&ledger.runs[run].request, key)
                && !hold.keeps_out(&content)
        });
        needless.map(|(key, _)| key)
    }
}

impl Hold {
    /// Returns whether this hold suspects nothing, and `later` takes its place.
    fn is_replaced_by(&self, later: &Self, seen: &Observation<'_>) -> bool {
        let Self { bad, good, .. } = self;
        let has_unknown_server = self.predates_rules && bad.weights == good.weights;
        let is_repeated = bad.has_sources_of(&later.bad);
        // The upgrade derives no hold on a server if the weights were rolled back afterwards.
        let is_forgotten = has_unknown_server && !seen.has_rules();

        good.weights == later.bad.weights
            && (is_repeated && (bad.has_sources_of(good) || has_unknown_server) || is_forgotten)
    }

    fn keeps_out(&self, candidate: &ReleaseContent) -> bool {
        let Self { bad, good, .. } = self;
        let is_restored = candidate.weights == good.weights
            && bad.weights != good.weights
            && (self.predates_rules || bad.server == good.server);

        // Other data is no fix if the training code was new too.
        let mut good_model = good.model.clone();
        good_model.extend(bad.model.get(sources::DATA).map(|data| (sources::DATA, data.clone())));
        let ignores_data =
            self.has_known_sources && !self.skips_revision && good_model != bad.model;
        let good_model = if ignores_data { &good_model } else { &good.model };

        !is_restored
            && !changes_suspect(&bad.model, good_model, &candidate.model)
            && !changes_suspect(&bad.server, &good.server, &candidate.server)
    }
}

impl ReleaseContent {
    fn has_sources_of(&self, other: &Self) -> bool {
        (&self.model, &self.server) == (&other.model, &other.server)
    }

    fn of_revision(seen: &Observation<'_>, ledger: &Ledger, revision: &Revision) -> Self {
        let weights = revision.spec.model_root;
        let server = sources::of_server(&revision.spec, seen.repository);
        Self { weights: Some(weights), model: ledger.recipe(weights), server }
    }

    fn of_run(seen: &Observation<'_>, ledger: &Ledger, run: &RunName) -> Option<Self> {
        let run = ledger.runs.get(run).filter(|run| run.deploys)?;
        let server = sources::of_files(&seen.repository.commits[run.commit?].files, &SERVER_FILES);
        Some(Self { weights: run.weights, model: ledger.recipe(run.weights?), server })
    }
}

/// Returns whether the text that an approver sees names the rollback of this revision.
fn names_rollback(request: &str, (deployment, number): &RevisionKey) -> bool {
    request.contains(&format!("(deployment {deployment}, revision {number})"))
}
