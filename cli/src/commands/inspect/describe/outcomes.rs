//! Describes how the requests to a revision have ended.

use runyard_output::{Cell, count};
use runyard_proto::v1;
use runyard_types::states::{DeploymentHealth, RevisionState};

const SUCCESS: &str = "success";

/// Sums the revisions' requests or errors, and adds the requests that no replica could take. CSV
/// leaves those out, as the JSON fields do.
pub(crate) fn count_cell(revisions: &[v1::Revision], field: fn(&v1::Revision) -> u64) -> Cell {
    let at_replicas = revisions.iter().map(field).fold(0, u64::saturating_add);
    let unavailable = revisions.iter().filter_map(|revision| revision.outcomes.get("unavailable"));
    Cell::with_csv(unavailable.copied().fold(at_replicas, u64::saturating_add), at_replicas)
}

/// Returns the share of requests that ended well. It is empty if no gateway reports an outcome, and
/// while the deployment is down, when the share of all its time would mislead.
pub(crate) fn success_cell(deployment: &v1::Deployment, revision: &v1::Revision) -> Cell {
    let is_down = deployment.health == DeploymentHealth::Down;
    successes_and_total(revision).map_or_else(Cell::default, |(successes, total)| {
        let text = if is_down { String::new() } else { percent(successes, total) };
        Cell::with_csv(text, successes as f64 / total as f64)
    })
}

/// Lists the failed requests of the revisions that serve or roll out, by outcome.
pub(super) fn describe_failures(deployment: &v1::Deployment) -> String {
    let active = (deployment.revisions.iter()).filter(|revision| {
        RevisionState::parse(&revision.state).is_some_and(RevisionState::takes_requests)
    });

    let descriptions = active.filter_map(|revision| {
        let (successes, total) = successes_and_total(revision).filter(|(good, all)| good < all)?;
        let failures: Vec<String> = (revision.outcomes.iter())
            .filter(|(outcome, requests)| *outcome != SUCCESS && **requests > 0)
            .map(|(outcome, requests)| match outcome.strip_suffix("_error") {
                Some(side) => count(*requests, &format!("{side} error")),
                None => format!("{requests} {outcome}"),
            })
            .collect();

        Some(format!(
            "{} of {} to revision {} ended well ({})",
            percent(successes, total),
            count(total, "request"),
            revision.number,
            failures.join(", ")
        ))
    });
    descriptions.collect::<Vec<_>>().join("; ")
}

fn successes_and_total(revision: &v1::Revision) -> Option<(u64, u64)> {
    let total = revision.outcomes.values().copied().fold(0, u64::saturating_add);
    (total > 0).then(|| (revision.outcomes.get(SUCCESS).copied().unwrap_or(0), total))
}

/// Rounds down, so that 100% means that no request has failed.
fn percent(part: u64, total: u64) -> String {
    format!("{}%", (u128::from(part) * 1_000 / u128::from(total)) as f64 / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_outcome_but_success_is_a_failure() {
        let describe = |outcomes: &[(&str, u64)]| {
            let outcomes = outcomes.iter().map(|(name, count)| ((*name).into(), *count)).collect();
            let revision =
                v1::Revision { number: 2, state: "canary".into(), outcomes, ..Default::default() };
            describe_failures(&v1::Deployment { revisions: vec![revision], ..Default::default() })
        };

        assert_eq!(
            describe(&[("client_error", 85), ("server_error", 0)]),
            "0% of 85 requests to revision 2 ended well (85 client errors)"
        );
        let rare = describe(&[("success", 99_999), ("abandoned", 1)]);
        assert!(rare.starts_with("99.9% ") && rare.ends_with("(1 abandoned)"), "{rare}");
        assert_eq!([describe(&[]), describe(&[("success", 5)])], ["", ""]);
    }
}
