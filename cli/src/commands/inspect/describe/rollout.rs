//! The parts of a deployment's view that describe its rollout, watch and scaling.
//!
//! The watch runs statistical tests on a revision's live traffic, one per signal, such as the error
//! rate. A step's hold is the minimum time that the rollout stays at that step.

use runyard_output::{Cell, Column, RenderOptions, Table, number, percent};
use runyard_proto::v1;
use runyard_types::DurationMs;
use runyard_types::states::RevisionState;

pub(super) fn describe_status(rollout: &v1::Rollout) -> String {
    match rollout.hold_left_ms {
        0 => rollout.status.clone(),
        remaining_ms => {
            format!("{}; {} of its hold left", rollout.status, DurationMs(remaining_ms))
        }
    }
}

/// Lists the steps, such as `5% for 10m00s → operator's approval → 100%`.
pub(super) fn describe_steps(rollout: &v1::Rollout) -> String {
    let percent = |permille| format!("{}%", f64::from(permille) / 10.0);
    let mut parts = Vec::new();
    for step in &rollout.steps {
        let traffic = match step.mirror_permille {
            0 => percent(step.weight_permille),
            mirror => format!("{} mirrored", percent(mirror)),
        };
        parts.push(match step.hold_ms {
            0 => traffic,
            hold => format!("{traffic} for {}", DurationMs(hold)),
        });
        if !step.approval.is_empty() {
            parts.push(format!("{}'s approval", step.approval));
        }
    }

    if parts.is_empty() { String::new() } else { format!("{} → 100%", parts.join(" → ")) }
}

pub(super) fn describe_autoscaling(deployment: &v1::Deployment) -> Option<String> {
    let serving = revision(deployment, deployment.serving_revision)?;
    let v1::Autoscaling { min, max, target_concurrency, replicas } = serving.autoscaling?;
    Some(format!(
        "{replicas} of {min} to {max} replicas; concurrency {}, with a target of {target_concurrency} each",
        serving.concurrency
    ))
}

/// Says that any alarm rolls the serving revision back, while that is so.
pub(super) fn describe_alarm_rollback(deployment: &v1::Deployment) -> Option<String> {
    let serving = revision(deployment, deployment.serving_revision).filter(|it| it.unproven)?;
    let has_predecessor = (deployment.revisions.iter()).any(|other| {
        other.number < serving.number
            && RevisionState::parse(&other.state).is_some_and(RevisionState::is_replaced)
    });

    has_predecessor.then(|| {
        format!(
            "revision {} has answered few requests so far, so any alarm rolls it back",
            serving.number
        )
    })
}

pub(super) fn describe_restart(deployment: &v1::Deployment) -> Option<String> {
    let serving = revision(deployment, deployment.serving_revision)?;
    let v1::Revision { replicas_to_restart, wanted_replicas, .. } = serving;
    (*replicas_to_restart > 0)
        .then(|| format!("{replicas_to_restart} of {wanted_replicas} replicas still to replace"))
}

/// Renders the tests of the revision that is rolling out, or else of the serving one.
pub(super) fn render_signals(
    deployment: &v1::Deployment,
    options: &RenderOptions,
) -> Option<String> {
    let rollout_revision = deployment.rollout.as_ref().map(|rollout| rollout.revision);
    let watched = revision(deployment, rollout_revision.unwrap_or(deployment.serving_revision))
        .filter(|watched| !watched.signals.is_empty())?;

    let mut table = Table::new(["SIGNAL", "SAMPLES", "EVIDENCE", "DETAIL"].map(Column::new), "");
    for signal in &watched.signals {
        table.row([
            Cell::new(&signal.name),
            Cell::new(signal.samples),
            // At 100%, the test has enough evidence to act.
            Cell::new(format!("{:.0}%", (signal.evidence * 100.0).floor())),
            match signal.blind_reason.as_str() {
                "" => Cell::new(&signal.detail),
                reason => Cell::new(format!("blind: {reason}")),
            },
        ]);
    }
    let feedback = watched.feedback.map(|it| describe_feedback(watched.number, &it));
    let feedback = feedback.unwrap_or_default();
    let (table, wait) = (table.render(options), describe_wait(watched).unwrap_or_default());
    Some(format!("\nwatch of revision {}\n{table}{wait}{feedback}", watched.number))
}

/// Shows what clients have seen, beside the watch's times.
fn describe_wait(revision: &v1::Revision) -> Option<String> {
    revision.signals.iter().find(|it| matches!(it.name.as_str(), "latency" | "first-byte"))?;
    let p95 = super::tokens::describe_p95(&revision.latency_ms)?;
    Some(format!("these times omit the wait for a replica; first byte with that wait: {p95}\n"))
}

fn describe_feedback(revision: u32, feedback: &v1::FeedbackDifference) -> String {
    let v1::FeedbackDifference { old_revision, samples, old_samples, .. } = feedback;
    let conclusion = match feedback.low.zip(feedback.high) {
        None => ", without an interval: the scores are too few, or do not vary".to_owned(),
        Some((low, high)) => {
            let standing = match (low > 0.0, high < 0.0) {
                (true, _) => format!("revision {revision} is better"),
                (_, true) => format!("revision {revision} is worse"),
                _ => "either may be better".to_owned(),
            };
            let (level, low, high) = (percent(feedback.level), number(low), number(high));
            format!(" ({level} interval {low} to {high}, however often you look): {standing}")
        }
    };
    format!(
        "\nfeedback side by side\n\
         mean {} in {samples} scores of revision {revision}, and {} in {old_samples} of revision {old_revision}\n\
         difference {}{conclusion}\n",
        number(feedback.mean),
        number(feedback.old_mean),
        number(feedback.difference),
    )
}

fn revision(deployment: &v1::Deployment, number: u32) -> Option<&v1::Revision> {
    deployment.revisions.iter().find(|revision| revision.number == number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_of_the_watch_are_shown_beside_one_with_the_wait() {
        let describe = |signal: &str| {
            describe_wait(&v1::Revision {
                signals: vec![v1::WatchSignal { name: signal.into(), ..Default::default() }],
                latency_ms: [(10_000, 1), (u32::MAX, 1)].into(),
                ..Default::default()
            })
        };

        assert!(describe("latency").is_some_and(|it| it.ends_with("wait: p95 over 10s\n")));
        assert_eq!(describe("errors"), None);
    }
}
