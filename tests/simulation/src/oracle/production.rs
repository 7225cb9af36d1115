//! A model replaces what a production deployment serves only if it passed against that release, or a
//! person agreed. This check predicts nothing: it remembers who allowed what.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::ServedResult;
use runyard_state::{Command, DecideGate, EventKind};
use runyard_types::{Digest, ProjectName, RunName, StageName};

use super::observation::Observation;
use crate::releases::{PRODUCTION, REGION};
use crate::summary::ReleaseCounts;

/// New weights, and those that they replace.
type Replacement = (Digest, Digest);

#[derive(Debug, Clone, Default)]
pub(super) struct ProductionCheck {
    /// The last verdict of each run's gate.
    verdicts: BTreeMap<RunName, DecideGate>,
    /// The new weights that a comparing gate has let through.
    judged: BTreeSet<Digest>,
    /// The served weights that each waiting deploy stage has asked about.
    questions: BTreeMap<(RunName, StageName), Digest>,
    /// The served weights that a person has let a run replace.
    agreed: BTreeSet<(RunName, Digest)>,
    allowed: BTreeSet<Replacement>,
}

impl ProductionCheck {
    pub(super) fn check(
        &mut self,
        seen: &Observation<'_>,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        self.record_gate(seen, counts);
        self.record_people(seen, counts);

        let Some(change) = seen.deployed() else { return Ok(()) };
        let (Some(run), Some(old)) =
            (change.run(), change.old_deployment.and_then(|it| it.restored_or_serving()))
        else {
            return Ok(());
        };
        let replacement @ (new, old) = (change.new.spec.model_root, old.spec.model_root);
        let is_covered = match self.verdicts.get(run) {
            Some(verdict) => verdict.served.is_some(),
            None => change.new.spec.alias.is_some() && self.judged.contains(&new),
        };
        if ![PRODUCTION, REGION].contains(&change.deployment.name.as_str())
            || new == old
            || !is_covered
        {
            return Ok(());
        }

        counts.count("replaced a model in production");
        if self.allowed.contains(&replacement) || self.agreed.contains(&(run.clone(), old)) {
            return Ok(());
        }
        Err(format!("{run} created {change}, whose model has not passed against {}", old.short()))
    }

    fn record_gate(&mut self, seen: &Observation<'_>, counts: &mut ReleaseCounts) -> Option<()> {
        if let Command::DecideGate(verdict) = seen.command {
            self.verdicts.insert(verdict.task.run()?.clone(), DecideGate::clone(verdict));
        }

        let verdict = self.verdicts.get(seen.succeeded("gate")?)?;
        let new = verdict.promote.as_ref()?.root;
        let has_person_agreed = !matches!(seen.command, Command::DecideGate(_));
        for served in verdict.served.as_ref()? {
            match served.result {
                ServedResult::Passed => counts.count("passed against another served release"),
                ServedResult::Asked if has_person_agreed => {
                    counts.count("gate asked about another served release");
                }
                ServedResult::Asked | ServedResult::NotPassed => continue,
            }
            self.allowed.insert((new, served.release.root));
        }
        self.allowed.extend(verdict.champion.map(|champion| (new, champion)));
        if verdict.champion != Some(new) {
            self.judged.insert(new);
        }
        Some(())
    }

    fn record_people(&mut self, seen: &Observation<'_>, counts: &mut ReleaseCounts) -> Option<()> {
        if let Some(request) = seen.alias_request().filter(|request| request.run.is_none()) {
            let chosen = request.weights?;
            let revisions = seen.before.deployments.values().flat_map(|it| it.revisions.iter());
            self.allowed.extend(revisions.map(|revision| (chosen, revision.spec.model_root)));
        }

        for event in &seen.events {
            if let EventKind::StageApprovalRequested { run, stage, reason, .. } = event {
                self.record_question(seen, (run, stage), reason);
            }
        }

        let Command::DecideStage(answer) = seen.command else { return None };
        let asked = self.questions.remove(&(answer.run.clone(), answer.stage.clone()))?;
        self.agreed.extend(answer.approve.then(|| (answer.run.clone(), asked)));
        counts.count("deploy stage asked about its served release");
        Some(())
    }

    /// Records the weights of the stage's deployment, if the request names them.
    fn record_question(
        &mut self,
        seen: &Observation<'_>,
        (run, stage): (&RunName, &StageName),
        reason: &str,
    ) -> Option<()> {
        let project = ProjectName::default_project();
        let name = &seen.after.run(&project, run)?.pipeline.stage(stage.as_str())?.deploy()?.name;
        let served = &seen.after.deployment(&project, name)?.restored_or_serving()?.spec;
        if reason.contains(&format!("{name} serves {}@{},", served.model, served.model_version)) {
            self.questions.insert((run.clone(), stage.clone()), served.model_root);
        }
        Some(())
    }
}
