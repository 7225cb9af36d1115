//! While a deployment is pinned, no run gains traffic there without an approval that came after the pin.

use std::collections::{BTreeMap, BTreeSet};

use runyard_state::Command;
use runyard_state::entity::PinTarget;
use runyard_types::{DeploymentName, RunName};

use super::ledger::approval;
use super::observation::Observation;
use crate::summary::ReleaseCounts;

#[derive(Debug, Clone, Default)]
pub(super) struct PinCheck {
    /// The runs that were approved since each pin, by deployment and by whether a rollback set it.
    pins: BTreeMap<(DeploymentName, bool), BTreeSet<RunName>>,
    /// The runs with `version: 3` that have deployed.
    version_3_runs: BTreeSet<RunName>,
}

impl PinCheck {
    pub(super) fn check(
        &mut self,
        seen: &Observation<'_>,
        counts: &mut ReleaseCounts,
    ) -> Result<(), String> {
        self.record_decisions(seen);
        for change in &seen.revisions {
            let (name, Some(run)) = (&change.deployment.name, change.run()) else { continue };
            // Without another revision that serves, a rollout goes on.
            let has_other = change.old_deployment.is_some_and(|old| old.serving.is_some());
            let advances = change.has_new_state()
                && change.new.state.wants_replicas()
                && change.old.is_none_or(|old| old.state.is_rolling() && has_other);
            for (_, approved) in self.pins.iter().filter(|((it, _), _)| advances && it == name) {
                if !approved.contains(run) {
                    return Err(format!("{run} advances {change}, which is pinned"));
                }
                counts.count("approved despite a pin");
            }

            if seen
                .after
                .run(&change.deployment.project, run)
                .is_some_and(|it| it.pipeline.version >= 3)
            {
                self.version_3_runs.insert(run.clone());
            }
            if seen.is_rolled_back(*change) && self.version_3_runs.contains(run) {
                self.pins.insert((name.clone(), true), BTreeSet::new());
            }
        }
        Ok(())
    }

    fn record_decisions(&mut self, seen: &Observation<'_>) {
        if let Command::SetPin(set) = seen.command
            && let PinTarget::Deployment(name) = &set.target
        {
            if set.is_pinned {
                self.pins.insert((name.clone(), false), BTreeSet::new());
            } else {
                self.pins.retain(|(pinned, _), _| pinned != name);
            }
        }

        // An operator who resumes or promotes a rollout approves it.
        let controlled = seen.revisions.iter().filter(|change| {
            matches!(seen.command, Command::ControlRollout(_))
                && change.old.is_some_and(|old| old.state.is_rolling())
        });
        let approved = approval(seen.command).map(|(run, _)| run);
        let approved =
            Vec::from_iter(controlled.filter_map(|it| it.run()).chain(approved).cloned());
        self.pins.values_mut().for_each(|runs| runs.extend(approved.clone()));
        if let Some(run) = seen.succeeded("production") {
            self.pins
                .retain(|(_, is_from_rollback), runs| !(*is_from_rollback && runs.contains(run)));
        }
    }
}
