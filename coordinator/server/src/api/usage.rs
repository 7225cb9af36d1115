//! The `GetUsage` RPC: GPU time and utilization by project and user, and requests by key and model.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use runyard_proto::v1::{RequestUsage, RequestUsages, Usage, UsageRequest, UsageResponse};
use runyard_requests::grpc_status::proposal_status;
use runyard_state::State;
use runyard_state::entity::{Grants, USAGE_DAY, UsageTotals};
use runyard_support::wall_ms;
use runyard_types::{TimestampMs, format_utc_minute};
use tonic::Status;

use crate::context::ServerContext;

const HOUR_MS: f64 = 3_600_000.0;

pub(super) async fn get(
    ctx: &ServerContext,
    grants: &Grants,
    request: &UsageRequest,
) -> Result<UsageResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let report = report(&view.state, grants, request, TimestampMs(wall_ms()))?;
    Ok(UsageResponse { index: view.index, ..report })
}

/// Sums the usage as requested. All projects that the caller may not read become one nameless row.
fn report(
    state: &State,
    grants: &Grants,
    request: &UsageRequest,
    now: TimestampMs,
) -> Result<UsageResponse, Status> {
    let (by_project, by_user) = match request.by.as_str() {
        "" => (true, true),
        "project" => (true, false),
        "user" => (false, true),
        _ => return Err(Status::invalid_argument("usage is grouped by `user` or `project`")),
    };

    let now = now.max(state.clock.wall);
    let since_ms = request.since_ms - request.since_ms % USAGE_DAY.0;
    if since_ms > now.0 {
        return Err(Status::invalid_argument("the start of the period is in the future"));
    }
    let until_ms = request.until_ms.and_then(|ms| ms.checked_next_multiple_of(USAGE_DAY.0));
    let until = TimestampMs(until_ms.unwrap_or(u64::MAX));
    if until.0 <= since_ms {
        return Err(Status::invalid_argument(
            "the period ends before it starts; give an earlier start",
        ));
    }
    let recorded_since = state.usage.since.unwrap_or(now);
    if until <= recorded_since {
        return Err(Status::invalid_argument(format!(
            "the period ends before the records begin, at {}",
            format_utc_minute(recorded_since)
        )));
    }

    let mut groups: BTreeMap<(String, String), UsageTotals> = BTreeMap::new();
    let mut hidden_total = None::<UsageTotals>;
    let mut total = UsageTotals::default();
    for ((project, user), usage) in state.usage_totals(TimestampMs(since_ms), until, now) {
        total += usage;
        if grants.role_in(Some(&project)).is_none() {
            *hidden_total.get_or_insert_default() += usage;
            continue;
        }
        let project = if by_project { project.to_string() } else { String::new() };
        *groups.entry((project, if by_user { user } else { String::new() })).or_default() += usage;
    }

    let visible_rows = groups.into_iter().map(|((project, user), usage)| Usage {
        project,
        user,
        ..usage_row(usage)
    });
    let mut items: Vec<Usage> = visible_rows.collect();
    items.sort_by_key(|item| Reverse((item.gpu_ms, item.cpu_ms)));
    items.extend(hidden_total.map(|usage| Usage { hidden: true, ..usage_row(usage) }));

    Ok(UsageResponse {
        index: 0,
        items,
        total: Some(usage_row(total)),
        since_ms: since_ms.max(recorded_since.0),
        until_ms: now.min(until).0,
        recorded_since_ms: Some(recorded_since.0),
        requests: Some(request_usage(state, grants, TimestampMs(since_ms), until)),
    })
}

fn request_usage(
    state: &State,
    grants: &Grants,
    since: TimestampMs,
    until: TimestampMs,
) -> RequestUsages {
    let totals = state.requests.totals(since, until).into_iter();
    let visible = totals.filter(|(account, _)| grants.role_in(Some(&account.project)).is_some());
    let items = visible.map(|(account, counts)| RequestUsage {
        project: account.project.to_string(),
        key: account.key.clone(),
        deployment: account.deployment.to_string(),
        adapter: account.adapter.clone(),
        requests: counts.requests,
        prompt_tokens: counts.prompt_tokens,
        completion_tokens: counts.completion_tokens,
        uncounted_answers: counts.uncounted_answers,
    });
    let complete_since_ms = state.requests.complete_since.filter(|it| *it > since).map(|it| it.0);
    RequestUsages { items: items.collect(), complete_since_ms }
}

fn usage_row(usage: UsageTotals) -> Usage {
    // `measured_ms` is the part of `gpu_ms` for which a driver reported utilization.
    let UsageTotals { gpu_ms, held_ms, measured_ms, busy_ms, cpu_ms } = usage;
    Usage {
        gpu_ms,
        gpu_hours: gpu_ms as f64 / HOUR_MS,
        held_gpu_ms: Some(held_ms),
        measured_gpu_ms: measured_ms,
        // Spreading an attempt over days rounds the two amounts separately.
        utilization: (measured_ms > 0).then(|| (busy_ms as f64 / measured_ms as f64).min(1.0)),
        cpu_ms,
        ..Usage::default()
    }
}

#[cfg(test)]
mod tests {
    use runyard_state::entity::Role;
    use runyard_state::{Command, ReportWorkers, WorkerStep};
    use runyard_test_state::StateFixture;
    use runyard_types::WorkerKey;

    use super::*;

    /// Returns a cluster in which `ann` has just started a task with one GPU.
    fn cluster_with_running_task() -> StateFixture {
        let mut env = StateFixture::new();
        env.node("n1", &[]);
        env.devices("n1", 1);
        env.submit("version: 3\nname: t\nstages: { a: { run: x, resources: { gpu: 1 } } }\n");
        env.queue("t-1/a", Vec::new());
        let worker = WorkerKey { attempt: env.place_on("t-1/a", "n1:0"), rank: 0 };
        let items = vec![(worker, WorkerStep::Running { port: 0 })];
        let node = "n1".parse().expect("a name");
        env.ok(Command::ReportWorkers(ReportWorkers { node, items }));
        env.state.usage.since = Some(env.state.clock.wall);
        env
    }

    fn two_hours_later(env: &StateFixture, grants: &Grants, by: &str) -> UsageResponse {
        let request = UsageRequest { since_ms: 0, by: by.into(), until_ms: None };
        let now = TimestampMs(env.state.clock.wall.0 + 7_200_000);
        report(&env.state, grants, &request, now).expect("a report")
    }

    #[test]
    fn running_task_is_reported_with_unknown_utilization() {
        let env = cluster_with_running_task();
        let grants = Grants::everywhere(Role::Viewer);
        for (by, project, user) in
            [("", "default", "ann"), ("user", "", "ann"), ("project", "default", "")]
        {
            let report = two_hours_later(&env, &grants, by);
            let [item] = &report.items[..] else { panic!("{report:?}") };
            assert_eq!((item.project.as_str(), item.user.as_str()), (project, user));
            assert_eq!((item.gpu_hours, item.utilization), (2.0, None));
            assert_eq!(report.since_ms, env.state.clock.wall.0, "there are no earlier records");
        }
    }

    #[test]
    fn adjacent_periods_add_up_and_consist_of_whole_days() {
        let env = cluster_with_running_task();
        let (start, day) = (env.state.clock.wall.0, USAGE_DAY.0);
        let (midnight, now) = ((start + 1).next_multiple_of(day), TimestampMs(start + 3 * day));
        let gpu_ms = |since_ms, until_ms| {
            let request = UsageRequest { since_ms, until_ms, by: String::new() };
            let report = report(&env.state, &Grants::default(), &request, now)?;
            assert_eq!(report.until_ms, until_ms.map_or(now.0, |ms| ms.next_multiple_of(day)));
            Ok::<_, Status>(report.total.expect("a total").gpu_ms)
        };

        assert_eq!(gpu_ms(midnight, Some(midnight + day)).ok(), Some(day));
        assert_eq!(gpu_ms(midnight, Some(midnight + 1)).ok(), Some(day), "the whole day counts");
        let parts = [(0, Some(midnight)), (midnight, None)];
        let sum: u64 = parts.iter().map(|(from, to)| gpu_ms(*from, *to).expect("a report")).sum();
        assert_eq!(Some(sum), gpu_ms(0, None).ok());
        assert!(gpu_ms(midnight, Some(midnight)).is_err(), "the period is empty");
        assert!(gpu_ms(0, Some(midnight - day)).is_err(), "nothing was recorded then");
    }

    #[test]
    fn unreadable_projects_appear_only_as_a_total() {
        let report = two_hours_later(&cluster_with_running_task(), &Grants::default(), "");
        let [item] = &report.items[..] else { panic!("{report:?}") };
        assert!(item.hidden && item.project.is_empty() && item.user.is_empty(), "{item:?}");
        assert_eq!(item.gpu_ms, 7_200_000);
    }

    #[test]
    fn repeated_batch_of_requests_counts_once_and_only_for_its_project() {
        use runyard_state::RecordRequests;
        use runyard_state::entity::{BatchNumber, RequestAccount};

        let mut env = cluster_with_running_task();
        let viewer = Grants::everywhere(Role::Viewer);
        let node: runyard_types::NodeName = "n1".parse().expect("a name");
        std::sync::Arc::make_mut(env.state.nodes.get_mut(&node).expect("a node")).gateway =
            "n1:1".into();

        let account = RequestAccount {
            project: "default".parse().expect("a name"),
            key: "web".into(),
            deployment: "chat".parse().expect("a name"),
            adapter: String::new(),
        };
        let counts = runyard_types::RequestCounts { requests: 1, ..Default::default() };
        for (sender, sequence) in [(7, 1), (7, 1), (7, 2), (8, 1), (7, 2), (7, 1)] {
            let (batch, rows) = (BatchNumber { sender, sequence }, vec![(account.clone(), counts)]);
            env.ok(Command::RecordRequests(RecordRequests { node: node.clone(), batch, rows }));
        }
        let requests = |grants| -> Vec<u64> {
            let usage = two_hours_later(&env, grants, "").requests.expect("it is counted");
            usage.items.iter().map(|item| item.requests).collect()
        };
        assert_eq!([requests(&viewer), requests(&Grants::default())], [vec![3], vec![]]);
    }

    #[test]
    fn unknown_grouping_and_future_period_are_refused() {
        let state = State::default();
        for (since_ms, by) in [(0, "node"), (u64::MAX, "")] {
            let request = UsageRequest { since_ms, by: by.into(), until_ms: None };
            assert!(report(&state, &Grants::default(), &request, TimestampMs(1)).is_err());
        }
    }
}
