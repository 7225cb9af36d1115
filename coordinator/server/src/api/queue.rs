//! The `GetQueue` RPC: the waiting tasks in scheduling order, the reservations and the shares.

use std::collections::{BTreeMap, BTreeSet};

use runyard_leader::resources_message;
use runyard_leader::scheduling::queue_report::{QueueReport, queue_report};
use runyard_proto::v1::{self, FairShare, QueueEntry, QueueReservation, QueueResponse};
use runyard_requests::grpc_status::{proposal_status, task_failed};
use runyard_scheduler::{AccountShare, ResourceShare};
use runyard_state::State;
use runyard_state::entity::{Grants, Task};
use runyard_transport::task::blocking;
use runyard_types::states::QueueStatus;
use runyard_types::{DurationMs, TaskKey};
use tonic::Status;

use super::runs::{OtherProjectTasks, summarize_wait};
use crate::context::ServerContext;

/// A stage with more tasks of one status than this gets a single entry for them.
const LISTED_OF_STAGE_MAX: usize = 3;
/// Maximum number of entries in a response.
const ENTRIES_MAX: usize = 10_000;

pub(super) async fn get(
    ctx: &ServerContext,
    grants: Grants,
    list_every_task: bool,
) -> Result<QueueResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let ctx = ctx.clone();
    // A pass over the whole queue is too long for an async task.
    let ordering = blocking(move || {
        let now = ctx.replicated.elapsed(&view.state);
        let report = queue_report(&ctx.soft_state, &view.state, now);
        QueueResponse {
            index: view.index,
            pool_notes: ctx.soft_state.pools().iter().flat_map(|pool| pool.notes()).collect(),
            ..response(&view.state, &report, &grants, list_every_task, now)
        }
    });
    ordering.await.map_err(task_failed("order the queue"))
}

fn response(
    state: &State,
    report: &QueueReport,
    grants: &Grants,
    list_every_task: bool,
    now: DurationMs,
) -> QueueResponse {
    let tasks = queued_tasks(state, report);
    let hidden_tasks = OtherProjectTasks::new(tasks.iter().map(|task| task.key), grants);
    let explain = |task: &Task| {
        let reasons = report.reasons.get(&task.key).map(|reasons| &**reasons);
        summarize_wait(state, task, reasons, &hidden_tasks, now)
    };
    let (items, tasks_omitted) = entries(state, &tasks, grants, list_every_task, &explain);
    let reservations = report.reservations.iter().map(|reservation| {
        let task =
            Some(&reservation.task).filter(|task| grants.role_in(Some(&task.project)).is_some());
        QueueReservation {
            task: task.map(ToString::to_string).unwrap_or_default(),
            project: task.map(|task| task.project.to_string()).unwrap_or_default(),
            nodes: reservation.nodes.iter().map(ToString::to_string).collect(),
            starts_within_ms: reservation.starts_within_ms,
            hidden: task.is_none(),
        }
    });

    let (projects, users) = fair_shares(&report.shares, grants);
    let reservations = reservations.collect();
    QueueResponse { items, tasks_omitted, reservations, projects, users, ..Default::default() }
}

struct QueuedTask<'a> {
    key: &'a TaskKey,
    status: QueueStatus,
    /// 0 unless the task waits for resources.
    position: u32,
}

fn queued_tasks<'a>(state: &'a State, report: &'a QueueReport) -> Vec<QueuedTask<'a>> {
    let reserved: BTreeSet<&TaskKey> =
        report.reservations.iter().map(|reservation| &reservation.task).collect();
    let ordered = report.waiting.iter().enumerate().map(|(index, key)| {
        let position = (index + 1).saturating_sub(report.starting_count) as u32;
        let status = match position {
            0 => QueueStatus::Starting,
            _ if reserved.contains(key) => QueueStatus::Reserved,
            _ => QueueStatus::Waiting,
        };
        QueuedTask { key, status, position }
    });

    let listed: BTreeSet<&TaskKey> = report.waiting.iter().collect();
    // Tasks that may not be placed yet, for example during a retry's backoff.
    let deferred = state.queued_tasks.iter().filter(|key| !listed.contains(key));
    ordered
        .chain(deferred.map(|key| QueuedTask { key, status: QueueStatus::Deferred, position: 0 }))
        .collect()
}

/// Returns the entries for `tasks`, and the number of tasks for which there was no space.
fn entries(
    state: &State,
    tasks: &[QueuedTask<'_>],
    grants: &Grants,
    list_every_task: bool,
    explain: &dyn Fn(&Task) -> String,
) -> (Vec<QueueEntry>, u32) {
    let mut counts = BTreeMap::new();
    for QueuedTask { key, status, .. } in tasks {
        *counts.entry((&key.project, &key.parent, *status)).or_insert(0) += 1;
    }

    let mut entries = Vec::<QueueEntry>::new();
    let mut omitted = 0;
    let mut entry_index_by_group = BTreeMap::new();
    for task in tasks {
        let group = (&task.key.project, &task.key.parent, task.status);
        let is_hidden = grants.role_in(Some(&task.key.project)).is_none();
        let shared_entry = if is_hidden {
            entries.last_mut().filter(|last| last.hidden && last.status == task.status)
        } else {
            entry_index_by_group.get(&group).and_then(|&index: &usize| entries.get_mut(index))
        };

        if let Some(entry) = shared_entry {
            entry.tasks += 1;
            entry.last_position = task.position;
        } else if entries.len() < ENTRIES_MAX {
            if !list_every_task
                && counts.get(&group).is_some_and(|&count| count > LISTED_OF_STAGE_MAX)
            {
                entry_index_by_group.insert(group, entries.len());
            }
            entries.push(entry(state, task, is_hidden, explain));
        } else {
            omitted += 1;
        }
    }
    (entries, omitted)
}

fn entry(
    state: &State,
    queued: &QueuedTask<'_>,
    is_hidden: bool,
    explain: &dyn Fn(&Task) -> String,
) -> QueueEntry {
    let anonymous_entry = QueueEntry {
        position: queued.position,
        last_position: queued.position,
        tasks: 1,
        status: queued.status.into(),
        hidden: is_hidden,
        ..QueueEntry::default()
    };
    if is_hidden {
        return anonymous_entry;
    }
    let Some(task) = state.tasks.get(queued.key) else { return anonymous_entry };

    let priority = match task.queue_class() {
        _ if task.key.run().is_none() => "replica",
        ..0 => "low",
        0 => "normal",
        1.. => "high",
    };
    let (_, user) = state.usage_account(&task.key);
    QueueEntry {
        task: task.key.to_string(),
        project: task.key.project.to_string(),
        user,
        priority: priority.to_owned(),
        resources: Some(resources_message(&task.resources)),
        nodes: task.nodes,
        queued_at_ms: task.queued_at.map_or(0, |at| at.0),
        reason: if queued.status == QueueStatus::Starting { String::new() } else { explain(task) },
        ..anonymous_entry
    }
}

/// Returns the shares of the projects and of their users. The projects that the caller may not read
/// become one nameless project without users.
fn fair_shares(accounts: &[AccountShare], grants: &Grants) -> (Vec<FairShare>, Vec<FairShare>) {
    let all_accounts: Vec<&AccountShare> = accounts.iter().collect();
    let all_gpus = sum(&all_accounts, |account| account.gpu);
    let all_cpus = sum(&all_accounts, |account| account.cpu);
    let anonymous_share = |accounts: &[&AccountShare]| FairShare {
        gpu: Some(resource_share(sum(accounts, |account| account.gpu), all_gpus)),
        cpu: Some(resource_share(sum(accounts, |account| account.cpu), all_cpus)),
        ..FairShare::default()
    };
    let project_share = |accounts: &[&AccountShare]| {
        let AccountShare { project, weight, .. } = accounts.first()?;
        Some(FairShare {
            project: project.to_string(),
            weight: *weight,
            ..anonymous_share(accounts)
        })
    };

    let (readable, hidden): (Vec<&AccountShare>, Vec<&AccountShare>) =
        accounts.iter().partition(|account| grants.role_in(Some(&account.project)).is_some());
    let projects = readable.chunk_by(|a, b| a.project == b.project).filter_map(&project_share);
    let hidden_projects =
        (!hidden.is_empty()).then(|| FairShare { hidden: true, ..anonymous_share(&hidden) });
    let users = readable.iter().filter_map(|&account| {
        Some(FairShare { user: account.user.clone(), ..project_share(&[account])? })
    });
    (projects.chain(hidden_projects).collect(), users.collect())
}

fn sum(accounts: &[&AccountShare], resource: fn(&AccountShare) -> ResourceShare) -> ResourceShare {
    let shares = accounts.iter().map(|account| resource(account));
    shares.fold(ResourceShare::default(), |sum, share| ResourceShare {
        entitled: sum.entitled.saturating_add(share.entitled),
        held: sum.held.saturating_add(share.held),
        waiting: sum.waiting.saturating_add(share.waiting),
        recent_ms: sum.recent_ms.saturating_add(share.recent_ms),
    })
}

fn resource_share(share: ResourceShare, total: ResourceShare) -> v1::ResourceShare {
    let to_units = |thousandths: u64| thousandths as f64 / 1_000.0;
    v1::ResourceShare {
        share: to_units(share.entitled),
        held: to_units(share.held),
        waiting: to_units(share.waiting),
        recent_ms: share.recent_ms,
        recent_fraction: share.recent_ms as f64 / total.recent_ms.max(1) as f64,
    }
}

#[cfg(test)]
mod tests;
