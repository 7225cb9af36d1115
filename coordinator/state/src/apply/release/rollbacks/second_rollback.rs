//! Refuses a rollback without a target shortly after another user's, or after an automatic one.
//!
//! Both usually answer the same incident, and the second would go back one release too far.

use runyard_pipeline_model::ModelRef;
use runyard_types::{DurationMs, ProjectName, format_utc_minute};

use super::hold::rollback_cause;
use crate::apply::release::DeploymentKey;
use crate::command::{RollBackAlias, Rollback};
use crate::entity::RecentRollback;
use crate::error::CommandError;
use crate::state::State;

/// How long after a rollback another user's must name its target.
const GUARD_DURATION: DurationMs = DurationMs(15 * 60_000);

impl State {
    /// Records the rollback of revision `from`, also for each alias that has moved since `before`.
    pub(super) fn remember_rollback(
        &mut self,
        before: &Self,
        (project, name): DeploymentKey<'_>,
        from: u32,
        (by, reason): (&str, &str),
    ) {
        let what = format!("revision {from} of {name}");
        self.add_recent_rollback(project, name.to_string(), from.into(), &what, (by, reason));

        let left = before.deployment(project, name).and_then(|it| it.revision(from));
        for (alias, _) in left.into_iter().flat_map(|left| left.spec.models()) {
            let version = |state: &Self| state.model_at(project, &alias).map(|it| it.number);
            if version(before) != version(self) {
                self.remember_alias_rollback(project, &alias, &what, (by, reason));
            }
        }
    }

    /// Records that the rollback of `what` has returned `alias` to its current version.
    pub(super) fn remember_alias_rollback(
        &mut self,
        project: &ProjectName,
        alias: &ModelRef,
        what: &str,
        by_and_reason: (&str, &str),
    ) {
        if let Some(restored) = self.model_at(project, alias).map(|version| version.number) {
            self.add_recent_rollback(project, alias.to_string(), restored, what, by_and_reason);
        }
    }

    fn add_recent_rollback(
        &mut self,
        project: &ProjectName,
        target: String,
        number: u64,
        what: &str,
        (by, reason): (&str, &str),
    ) {
        if !self.version_makes_stops_hold() {
            return;
        }
        let (at, cause) = (format_utc_minute(self.clock.wall), rollback_cause(by, reason));
        let rollback = RecentRollback {
            by: by.to_owned(),
            description: format!("{what} was rolled back at {at} {cause}"),
            until: DurationMs(self.clock.elapsed.0.saturating_add(GUARD_DURATION.0)),
            number,
        };
        self.releases.recent_rollbacks.insert_mut((project.clone(), target), rollback);
    }

    /// Returns the last rollback of `target`, if it is recent and not that of `principal`.
    pub(super) fn recent_rollback_by_other(
        &self,
        project: &ProjectName,
        target: &impl ToString,
        principal: &str,
    ) -> Option<&RecentRollback> {
        let last = self.releases.recent_rollbacks.get(&(project.clone(), target.to_string()))?;
        (last.by != principal && self.clock.elapsed < last.until).then_some(last)
    }

    /// Refuses a rollback without a target that would leave what another rollback has just restored.
    pub(super) fn check_second_rollback(&self, command: &Rollback) -> Result<(), CommandError> {
        let Rollback { project, deployment: name, to, principal, .. } = command;
        let first = self.recent_rollback_by_other(project, name, principal);
        let (None, Some(first), Some(deployment)) = (to, first, self.deployment(project, name))
        else {
            return Ok(());
        };
        let Some(current) = deployment.rolling_revision().or(deployment.serving_revision()) else {
            return Ok(());
        };

        let number = current.number;
        let is_restored = u64::from(number) < first.number || deployment.is_restart(current);
        let has_first_failed = deployment.rolling_back_from == Some(number);
        if !is_restored || has_first_failed {
            return Ok(());
        }

        let requested = None;
        let target = (self.last_differing_revision(deployment, current).map(|(it, _)| it.number))
            .or(deployment.rollback_successor(number))
            .or(self.retired_rollback_target(deployment, number, requested).map(|it| it.number));
        let target = self.suggested_target(deployment, current, |it| Some(it.number) <= target);
        let target = target.map(|it| u64::from(it.number));
        Err(refusal(name, first, &format!("revision {number} serves"), target))
    }

    /// Like [`Self::check_second_rollback`], for an alias at `version` that would go to `target`.
    pub(super) fn check_second_alias_rollback(
        &self,
        RollBackAlias { project, alias, to, principal, .. }: &RollBackAlias,
        version: u64,
        target: Option<u64>,
    ) -> Result<(), CommandError> {
        match self.recent_rollback_by_other(project, alias, principal) {
            Some(first) if to.is_none() && first.number == version => {
                Err(refusal(alias, first, &format!("it is back at version {version}"), target))
            }
            _ => Ok(()),
        }
    }
}

fn refusal(
    name: &impl std::fmt::Display,
    first: &RecentRollback,
    result: &str,
    target: Option<u64>,
) -> CommandError {
    let remedy = match target {
        Some(target) => format!("to go back further, run `runyard rollback {name} --to {target}`"),
        None => "there is no earlier release to go back to".to_owned(),
    };
    CommandError::precondition(format!(
        "{name} has just been rolled back, and {result} ({}); {remedy}",
        first.description
    ))
}
