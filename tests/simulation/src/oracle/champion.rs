//! Rule 2: the champion is what is live, or on its way there.

use std::collections::BTreeSet;

use runyard_state::State;
use runyard_state::entity::{Deployment, PinTarget, Revision, RevisionState};
use runyard_types::{Digest, RunName};

use super::ledger::Ledger;
use super::observation::{
    Observation, RevisionChange, champion_in, incumbent, is_under_way, production_in,
};
use crate::releases::PRODUCTION;
use crate::summary::ReleaseCounts;

/// A reason for the alias to point to a model.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Claim {
    /// `None` if the alias does not exist.
    pub(super) weights: Option<Digest>,
    pub(super) by: Claimant,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claimant {
    /// The alias keeps the age that it had before the move.
    Person,
    Run(RunName),
    /// A run whose age the oracle does not know.
    Unknown,
}

#[derive(Debug, Clone)]
pub(super) struct ChampionCheck {
    /// The last final move. If the rules allow several outcomes, all are kept until the alias shows one.
    pub(super) finals: Vec<Claim>,
    /// The time and the target of each move by a person.
    pub(super) manual_moves: Vec<(u64, Option<Digest>)>,
    /// The targets of all final moves so far.
    former: BTreeSet<Digest>,
}

impl Default for ChampionCheck {
    fn default() -> Self {
        let finals = vec![Claim { weights: None, by: Claimant::Person }];
        Self { finals, manual_moves: Vec::new(), former: BTreeSet::new() }
    }
}

impl ChampionCheck {
    pub(super) fn check(
        &mut self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        self.check_request(seen, ledger)?;
        self.check_gate(seen, ledger)?;
        if let Some(run) = seen.succeeded("production")
            && ledger.runs[run].has_gate
            && seen.has_rules()
        {
            self.make_final(seen, ledger, run);
            counts.count("reached production");
        }
        // A canary gives way to the serving revision, which the same command may roll back too.
        for change in seen.revisions.iter().rev() {
            self.take_back(seen, ledger, *change);
        }
        if seen.starts_rules() {
            self.reopen_at_upgrade(seen, ledger, counts);
        }
        self.finals.sort();
        self.finals.dedup();
        self.former.extend(self.finals.iter().filter_map(|claim| claim.weights));

        let champion = champion_in(seen.after);
        let has_champion = |claim: &Claim| claim.weights == champion;
        let may_be_pending = seen.has_rules() || seen.starts_rules();
        if may_be_pending && pending(seen.after, ledger).iter().any(has_champion) {
            return Ok(());
        }
        if !self.finals.iter().any(has_champion) {
            return Err(format!(
                "the champion is {champion:?}, which is not on its way to production; expected {:?}",
                self.finals
            ));
        }

        self.finals.retain(has_champion);
        if seen.has_champion_changed() && seen.finished().any(|(_, stage, _)| stage == "production")
        {
            counts.count("alias returned");
        }
        Ok(())
    }

    fn check_request(&mut self, seen: &Observation<'_>, ledger: &Ledger) -> Result<(), String> {
        let Some(request) = seen.alias_request() else { return Ok(()) };
        let by = if request.run.is_none() {
            self.manual_moves.push((ledger.now, request.weights));
            Claimant::Person
        } else if seen.has_alias_moved() {
            Claimant::Unknown
        } else {
            return Ok(());
        };

        self.finals = vec![Claim { weights: request.weights, by }];
        if champion_in(seen.after) != request.weights {
            return Err("the alias is not where it was just moved to".to_owned());
        }
        Ok(())
    }

    /// Checks that the alias moves at the gate of the newest release.
    fn check_gate(&mut self, seen: &Observation<'_>, ledger: &Ledger) -> Result<(), String> {
        let Some((name, run)) = ledger.just_passed() else { return Ok(()) };
        if !seen.has_rules() {
            self.finals = vec![Claim { weights: run.weights, by: Claimant::Unknown }];
            return Ok(());
        }

        let is_newest = (self.finals.iter().chain(&pending(seen.before, ledger)))
            .all(|claim| claim.yields_to(seen, ledger, name) == Some(true));
        // Superseding a paused rollout with the same sources takes the move back at once.
        let is_held = seen.has_alias_moved()
            && seen.revisions.iter().any(|change| change.is_superseded_while_paused());
        if is_newest && !is_held && champion_in(seen.after) != run.weights {
            return Err(format!("the gate of {name} passed, and the alias did not move"));
        }

        if !run.deploys {
            self.make_final(seen, ledger, name);
        }
        Ok(())
    }

    /// Makes the run's move final, unless the alias has a newer release or has moved since.
    fn make_final(&mut self, seen: &Observation<'_>, ledger: &Ledger, name: &RunName) {
        let run = &ledger.runs[name];
        let has_moved = self.manual_moves.last().map(|(at, _)| *at) > run.passed_at;
        for claim in std::mem::take(&mut self.finals) {
            let yields = if has_moved {
                // A deploy stage creates an alias again that a person has removed.
                let is_other = claim.weights.is_some() && claim.weights != run.weights;
                (claim.by == Claimant::Person && is_other).then_some(false)
            } else if let Claimant::Run(holder) = &claim.by
                && ledger.is_older(seen, holder, name) == Some(true)
                && ledger.was_asked_for(holder, name)
                && ledger.runs[holder].passed_at > run.passed_at
                && claim.weights == champion_in(seen.before)
            {
                // A person has put an older release in the place of this run's pending move.
                None
            } else {
                claim.yields_to(seen, ledger, name)
            };

            if yields != Some(true) {
                self.finals.push(claim);
            }
            if yields != Some(false) {
                self.finals.push(Claim { weights: run.weights, by: Claimant::Run(name.clone()) });
            }
        }
    }

    /// A rollback in production must return the alias. One on staging, or a failed rollout, may.
    /// If a rollback in production fails, the alias must go to what still serves.
    fn take_back(&mut self, seen: &Observation<'_>, ledger: &Ledger, change: RevisionChange<'_>) {
        let RevisionChange { deployment, new: bad, .. } = change;
        let has_failed = change.has_new_state()
            && matches!(bad.state, RevisionState::Failed | RevisionState::RolledBack);
        let is_bad = |claim: &Claim| claim.weights == Some(bad.spec.model_root);
        if !(has_failed || seen.is_rolled_back(change)) || !self.finals.iter().any(is_bad) {
            return;
        }

        let left = change.old_deployment.and_then(|old| old.rolling_back_from);
        let restored = seen.restored(change).filter(|good| Some(good.number) != left);
        if restored.is_some_and(|good| good.spec.model_root != bad.spec.model_root)
            && deployment.name.as_str() == PRODUCTION
            && bad.spec.alias.is_some()
            && seen.has_rules()
        {
            self.finals.retain(|claim| !is_bad(claim));
        }

        let mut successor = restored.or(incumbent(deployment));
        if successor.is_none()
            && has_failed
            && deployment.name.as_str() == PRODUCTION
            && seen.before.version_keeps_guarantees()
        {
            successor = deployment.restored_or_serving();
            // An alias that a person has moved back stays there.
            let is_held = (seen.before.pins_in(&deployment.project))
                .any(|pin| pin.is_from_rollback && matches!(pin.target, PinTarget::Alias(_)));
            if !is_held
                && bad.spec.alias.is_some()
                && successor.is_some_and(|it| {
                    it.spec.alias.is_some() && it.spec.model_root != bad.spec.model_root
                })
            {
                self.finals.retain(|claim| !is_bad(claim));
            }
        }
        let successors = deployment.current_revisions().iter().filter(|other| match successor {
            Some(successor) => successor.number == other.number,
            None => ledger.revision(deployment, other).has_served,
        });
        // What has only served on staging may have failed its tests there.
        let live = successors.filter(|good| {
            deployment.name.as_str() == PRODUCTION
                || self.former.contains(&good.spec.model_root)
                || !seen.has_rules()
        });
        self.finals.extend(live.map(|good| Claim::of_revision(ledger, deployment, good)));
        if deployment.name.as_str() != PRODUCTION
            && production_in(seen.after)
                .and_then(incumbent)
                .is_none_or(|serving| serving.spec.alias.is_none())
        {
            // Production does not tell where to return to, so any former champion will do, or none.
            let former = self.former.iter().copied().map(Some).chain([None]);
            self.finals.extend(former.map(|weights| Claim { weights, by: Claimant::Unknown }));
        }
        if let Some(production) = production_in(seen.after) {
            self.finals.extend(
                incumbent(production).map(|good| Claim::of_revision(ledger, production, good)),
            );
        }
    }

    /// The upgrade may make a gate's move pending, which then returns to what production serves.
    fn reopen_at_upgrade(
        &mut self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        counts: &mut ReleaseCounts,
    ) {
        let champion = champion_in(seen.after);
        if pending(seen.after, ledger).iter().any(|claim| claim.weights == champion)
            && let Some(production) = production_in(seen.after)
            && let Some(serving) = incumbent(production)
                .or(production.rolling_back_from.and(production.rolling_revision()))
        {
            self.finals.push(Claim::of_revision(ledger, production, serving));
            counts.count("upgraded in mid-release");
        }
    }
}

impl Claim {
    fn of_revision(ledger: &Ledger, deployment: &Deployment, revision: &Revision) -> Self {
        let holder = ledger.revision(deployment, revision).holder.clone();
        let by = holder.map_or(Claimant::Unknown, Claimant::Run);
        Self { weights: Some(revision.spec.model_root), by }
    }

    /// Returns whether the release of `run` replaces this claim, or `None` if both are allowed.
    pub(super) fn yields_to(
        &self,
        seen: &Observation<'_>,
        ledger: &Ledger,
        run: &RunName,
    ) -> Option<bool> {
        match &self.by {
            Claimant::Person => {
                let mut passed = ledger
                    .runs
                    .iter()
                    .filter(|(_, other)| other.passed_at.is_some() || !other.has_gate);
                let is_newest = ledger.runs[run].submitted_at > ledger.last_stage_move
                    && passed.all(|(other, _)| ledger.is_older(seen, run, other) == Some(false));
                (is_newest || self.weights.is_none()).then_some(true)
            }
            Claimant::Unknown => None,
            Claimant::Run(holder) if !ledger.is_older(seen, run, holder)? => Some(true),
            Claimant::Run(holder) if ledger.is_in_age_cycle(seen, run, holder) => None,
            Claimant::Run(holder) => (!ledger.was_asked_for(run, holder)).then_some(false),
        }
    }
}

/// Returns the claims of the runs that are between their gate and production.
pub(super) fn pending(state: &State, ledger: &Ledger) -> Vec<Claim> {
    (ledger.runs.iter())
        .filter(|(name, run)| run.deploys && run.passed_at.is_some() && is_under_way(state, name))
        .map(|(name, run)| Claim { weights: run.weights, by: Claimant::Run(name.clone()) })
        .collect()
}
