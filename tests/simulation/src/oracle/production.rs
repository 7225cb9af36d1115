//! A model replaces what a production deployment serves only if it passed against that release, or a
//! person agreed. This check predicts nothing: it remembers who allowed what.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::entity::ServedResult;
use runyard_state::{Command, DecideGate, EventKind};
use runyard_types::{Digest, RunName, StageName};

use super::observation::Observation;
use crate::releases::{PRODUCTION, REGION};
use crate::summary::ReleaseCounts;

/// New weights, and those that they replace.
type Replacement = (Digest, Digest);

#[derive(Debug, Clone, Default)]
pub(super) struct ProductionCheck {
    /// The last verdict of each run's gate.
    verdicts: BTreeMap<RunName, DecideGate>,
    /// The new weights that a comparing gate has let through, unless a person has since chosen them.
    judged: BTreeSet<Digest>,
    /// What each waiting deploy stage has asked about.
    questions: BTreeMap<(RunName, StageName), Replacement>,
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
        if self.allowed.contains(&replacement) {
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
            self.judged.remove(&request.weights?);
        }

        match seen.command {
            Command::Deploy(deploy) => {
                let deployment = seen.before.deployment(&deploy.project, &deploy.deployment)?;
                let served = &deployment.restored_or_serving()?.spec;
                let named = format!("serves {}@{},", served.model, served.model_version);
                for event in &seen.events {
                    if let EventKind::StageApprovalRequested { run, stage, reason, .. } = event
                        && reason.contains(&named)
                    {
                        let question = (deploy.spec.model_root, served.model_root);
                        self.questions.insert((run.clone(), stage.clone()), question);
                    }
                }
            }
            Command::DecideStage(answer) => {
                let question =
                    self.questions.remove(&(answer.run.clone(), answer.stage.clone()))?;
                self.allowed.extend(answer.approve.then_some(question));
                counts.count("deploy stage asked about its served release");
            }
            _ => {}
        }
        Some(())
    }
}
