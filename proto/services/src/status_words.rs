//! Words the status of runs and deployments. The coordinator fills in fields with these functions. The
//! CLI calls them itself, because an older coordinator leaves those fields empty.

use runyard_types::FrozenText;
use runyard_types::states::{AlarmKind, DeploymentHealth, RevisionState, RunOutcome};

use crate::v1;

impl v1::Run {
    /// Returns the time from which the run's duration counts, which includes the work before a retry.
    /// Returns 0 if it has no duration.
    pub fn duration_start_ms(&self) -> u64 {
        // A retry may end without starting a task.
        let has_only_earlier = self.started_ms == 0 && self.earlier_ms > 0;
        let start_ms = if has_only_earlier { self.ended_ms } else { self.started_ms };
        start_ms.saturating_sub(self.earlier_ms)
    }

    /// Returns the value of `reason_label`. The stored reason of a rejected run reads like a crash.
    pub fn describe_rejection(&self) -> Option<String> {
        if self.outcome != RunOutcome::Rejected {
            return None;
        }
        let (names, _) = FrozenText::StagesFailed.split(&self.reason)?;
        let describe = |name: &str| match self.stages.iter().find(|stage| stage.name == name) {
            Some(stage) if stage.kind != "gate" => format!("{name} was not approved"),
            _ => format!("{name} did not accept the model"),
        };
        Some(names.split(", ").map(describe).collect::<Vec<_>>().join("; "))
    }
}

impl v1::Deployment {
    /// Returns the first that applies of a bad health, `alarm` if the serving revision has raised one,
    /// `needs_rollback`, and `asleep` or `waiting`.
    pub fn describe_condition(&self) -> Option<&str> {
        let health = Some(self.health.as_str()).filter(|health| !health.is_empty());
        let alarm = self.serving().and_then(|it| it.alarm.as_ref()).map(|_| "alarm");
        let concern = alarm.or(self.needs_rollback().then_some("needs_rollback"));
        match DeploymentHealth::parse(&self.health) {
            Some(DeploymentHealth::Healthy) => concern,
            _ if self.is_asleep_or_waiting() => concern.or(health),
            _ => health.or(concern),
        }
    }

    /// Returns whether it serves, in production, a release that was taken back.
    pub fn needs_rollback(&self) -> bool {
        self.stopped_release.as_ref().is_some_and(|it| it.level == "fail")
    }

    /// Returns what the serving revision's alarm found and did, and when it was raised.
    pub fn describe_alarm(&self) -> Option<(String, u64)> {
        let alarm = self.serving()?.alarm.as_ref()?;
        let is_over = self.live.as_ref().is_some_and(|it| no_longer_finds(it, alarm));
        let status = if is_over { "the latest look no longer finds this: " } else { "" };
        Some((format!("{status}{}; {}", alarm.reason, alarm.action), alarm.at_ms))
    }

    /// Returns the revisions that failed or were rolled back since the last good release, newest first.
    pub fn failed_rollouts(&self) -> impl Iterator<Item = &v1::Revision> {
        (self.revisions.iter().rev())
            .filter(|it| it.restarts == 0 || it.describe_failure().is_some())
            .take_while(|it| it.describe_failure().is_some())
    }

    /// Returns whether requests wait for a replica, or would, and nothing is wrong.
    pub fn is_asleep_or_waiting(&self) -> bool {
        self.health == DeploymentHealth::Asleep || self.health == DeploymentHealth::Waiting
    }

    /// Returns the value of `status`. Only the leader's observation makes a deployment healthy, and
    /// it cannot observe a published one.
    pub fn describe_status(&self) -> &str {
        if let Some(condition) = self.describe_condition() {
            condition
        } else if self.state != RevisionState::Serving {
            &self.state
        } else if self.published {
            "published"
        } else if !self.health.is_empty() {
            &self.health
        } else {
            &self.state
        }
    }

    /// Returns the value of `status_notes`.
    pub fn describe_status_notes(&self) -> Vec<String> {
        let (rollout, serving) = (self.rollout.as_ref(), self.serving());
        let is_short = |serving: &v1::Revision| {
            let ready = serving.replicas.iter().filter(|replica| replica.ready);
            ready.count() < serving.wanted_replicas as usize
        };
        let notes = [
            (!self.pins.is_empty(), "pinned"),
            (serving.is_some_and(is_short) && !self.is_asleep_or_waiting(), "lacks replicas"),
            (self.waiting_release.is_some(), "a release waits"),
            (rollout.is_some_and(|rollout| rollout.awaits_approval), "waits for approval"),
            (rollout.is_some_and(|rollout| !rollout.held_reason.is_empty()), "waits for evidence"),
            (serving.is_some_and(|serving| serving.replicas_to_restart > 0), "restarting"),
        ];
        notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note.to_owned()).collect()
    }

    /// Returns the serving revision.
    pub fn serving(&self) -> Option<&v1::Revision> {
        self.revisions.iter().find(|revision| revision.number == self.serving_revision)
    }
}

impl v1::Revision {
    /// Says how the revision ended, if it failed or was rolled back. It is the value of `failure`.
    pub fn describe_failure(&self) -> Option<&'static str> {
        match RevisionState::parse(&self.state)? {
            RevisionState::RolledBack => Some("was rolled back"),
            RevisionState::Failed => Some("failed"),
            _ => None,
        }
    }
}

/// Returns whether a look raised `alarm`, and a later one has measured the same thing and found it well.
fn no_longer_finds(report: &v1::LiveReport, alarm: &v1::RevisionAlarm) -> bool {
    let is_well = match AlarmKind::parse(&alarm.kind) {
        Some(AlarmKind::Quality) => {
            // An alarm from before state version 7 names no metric, so it can be about any.
            let metrics = report.quality.iter().flat_map(|quality| &quality.metrics);
            let suspects = Vec::from_iter(
                metrics.filter(|it| alarm.metric.is_empty() || it.name == alarm.metric),
            );
            !suspects.is_empty() && suspects.iter().all(|it| it.recent.is_some() && !it.has_fallen)
        }
        Some(AlarmKind::Drift) => {
            report.drift.iter().any(|it| !it.has_drifted && it.unavailable_reason.is_empty())
        }
        // A replaced model is not tested again.
        Some(AlarmKind::Gateway | AlarmKind::ReplacedModel) | None => false,
    };
    is_well && report.computed_ms > alarm.at_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serving(revision: v1::Revision) -> v1::Deployment {
        v1::Deployment { state: "serving".into(), revisions: vec![revision], ..Default::default() }
    }

    #[test]
    fn deployment_is_called_healthy_only_if_that_was_observed() {
        let mut deployment = serving(v1::Revision::default());
        assert_eq!(deployment.describe_status(), "serving");
        deployment.health = "healthy".into();
        assert_eq!(deployment.describe_status(), "healthy");
        deployment.published = true;
        assert_eq!(deployment.describe_status(), "published");
        deployment.state = "canary".into();
        assert_eq!(deployment.describe_status(), "canary");
        deployment.health = "asleep".into();
        assert_eq!(deployment.describe_status(), "asleep");
        deployment.stopped_release =
            Some(v1::Finding { level: "fail".into(), ..Default::default() });
        assert_eq!(deployment.describe_status(), "needs_rollback");
        deployment.revisions[0].alarm = Some(Default::default());
        assert_eq!(deployment.describe_status(), "alarm");
        deployment.health = "failing".into();
        assert_eq!(deployment.describe_status(), "failing");
    }

    #[test]
    fn alarm_is_over_only_if_a_later_look_measured_its_metric_as_well() {
        let estimate = |value| Some(v1::LiveEstimate { value, ..Default::default() });
        let metric = |name: &str, recent, has_fallen| v1::LiveMetric {
            name: name.into(),
            recent,
            has_fallen,
            ..Default::default()
        };
        let metrics = [
            metric("well", estimate(0.9), false),
            metric("fallen", estimate(0.5), true),
            metric("unmeasured", None, false),
        ];
        let is_over = |kind: &str, name: &str, at_ms, metrics: &[v1::LiveMetric]| {
            let report = v1::LiveReport {
                computed_ms: 6,
                quality: Some(v1::LiveQuality { metrics: metrics.to_vec(), ..Default::default() }),
                drift: Some(v1::LiveDrift::default()),
                ..Default::default()
            };
            let (kind, metric) = (kind.to_owned(), name.to_owned());
            no_longer_finds(
                &report,
                &v1::RevisionAlarm { kind, metric, at_ms, ..Default::default() },
            )
        };

        assert!(is_over("quality", "well", 5, &metrics) && is_over("drift", "", 5, &metrics));
        assert!(!is_over("quality", "well", 7, &metrics));
        assert!(is_over("quality", "", 5, &metrics[..1]));
        for name in ["fallen", "unmeasured", "absent", ""] {
            assert!(!is_over("quality", name, 5, &metrics), "{name}");
        }
        for kind in ["gateway", "replaced_model", ""] {
            assert!(!is_over(kind, "well", 5, &metrics), "{kind}");
        }
    }

    #[test]
    fn notes_mark_short_and_held_deployments() {
        let short = v1::Revision { wanted_replicas: 2, ..Default::default() };
        assert_eq!(serving(short).describe_status_notes(), ["lacks replicas"]);

        let mut deployment =
            serving(v1::Revision { unproven: true, replicas_to_restart: 1, ..Default::default() });
        assert_eq!(deployment.describe_status_notes(), ["restarting"]);
        deployment.rollout = Some(v1::Rollout { held_reason: "few".into(), ..Default::default() });
        assert_eq!(deployment.describe_status_notes(), ["waits for evidence", "restarting"]);
    }
}
