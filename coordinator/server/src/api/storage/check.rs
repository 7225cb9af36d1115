//! Verifies the blob store, and names what its damage affects.

use std::collections::{BTreeSet, HashMap};

use runyard_proto::v1::{StorageCheckReport, StorageProblem};
use runyard_state::{BlobLifetime, BlobOwner, StorageKind};
use runyard_support::error_chain;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use super::job::StorageJob;
use super::walk::roots_containing;
use crate::context::ServerContext;
use crate::storage_roots::{self, RootKeeper, RootsError, StorageRoot};

/// Limits on the problems in a report, and on the names for each. All are counted.
const PROBLEMS_MAX: usize = 200;
const AFFECTED_MAX: usize = 100;

pub(super) fn check(
    job: &StorageJob,
    ctx: &ServerContext,
    projects: &[ProjectName],
) -> Result<StorageCheckReport, Status> {
    let store = &ctx.store;
    job.begin("probing the store".to_owned(), 0)?;
    let mut report =
        StorageCheckReport { location: store.location().to_string(), ..Default::default() };
    // The packs of a store that cannot be reached would all seem to be lost.
    if let Err(error) = store.reach().and_then(|()| store.side_files().probe()) {
        report.probe = "failed".to_owned();
        report.items.push(problem(None, "store", error_chain(&error)));
        return Ok(report);
    }
    report.probe = "ok".to_owned();
    for project in projects {
        check_project(job, ctx, project, &mut report)?;
    }
    report.items_omitted = report.items.len().saturating_sub(PROBLEMS_MAX) as u64;
    report.items.truncate(PROBLEMS_MAX);
    Ok(report)
}

fn check_project(
    job: &StorageJob,
    ctx: &ServerContext,
    project: &ProjectName,
    report: &mut StorageCheckReport,
) -> Result<(), Status> {
    job.begin(format!("reading the packs of project {project}"), 0)?;
    let audit = match ctx.store.verify_packs(project) {
        Ok(audit) => audit,
        Err(error) => {
            report.items.push(problem(Some(project), "store", error_chain(&error)));
            return Ok(());
        }
    };
    // Otherwise, uploading the same content again would skip the lost chunks.
    if let Err(error) = ctx.store.forget_lost(project, &audit) {
        report.items.push(problem(Some(project), "store", error_chain(&error)));
    }
    report.packs += audit.packs;
    report.bytes += audit.bytes;
    let mut lost: HashMap<Digest, usize> = HashMap::new();
    let mut problems = Vec::new();
    for (number, pack) in audit.problems.into_iter().enumerate() {
        lost.extend(pack.chunks.iter().map(|chunk| (*chunk, number)));
        problems.push(StorageProblem {
            subject: pack.pack,
            ..problem(Some(project), "pack", pack.why)
        });
    }
    // A pack that was already gone when the store was opened has left no name.
    let missing = problems.len();
    problems.push(problem(
        Some(project),
        "missing data",
        "referenced data is in no pack".to_owned(),
    ));

    job.begin(format!("looking up the data of project {project}"), 0)?;
    let mut roots = BTreeSet::new();
    let mut listed = current_roots(ctx, project, &mut |root| {
        roots.insert((root.digest, root.shape));
    });
    let damaged = roots_containing(job, (&ctx.store, project), &roots, |chunk, stored| {
        lost.get(&chunk).copied().or_else(|| stored.is_none().then_some(missing))
    });
    job.advance(0)?;
    let damaged = damaged.unwrap_or_else(|status| {
        report.items.push(problem(Some(project), "references", status.message().to_owned()));
        HashMap::new()
    });
    let mut affected = vec![BTreeSet::new(); problems.len()];
    if !damaged.is_empty() {
        // The roots are listed again, because data may have expired and been collected since.
        let again = current_roots(ctx, project, &mut |root| {
            for number in damaged.get(&(root.digest, root.shape)).into_iter().flatten() {
                affected[*number].extend(affected_names(&root));
            }
        });
        listed = listed.and(again);
    }
    if let Err(error) = &listed {
        report.items.push(problem(Some(project), "references", error_chain(error)));
    }
    for (number, (problem, names)) in problems.into_iter().zip(affected).enumerate() {
        if number != missing || !names.is_empty() {
            let affects_omitted = names.len().saturating_sub(AFFECTED_MAX) as u64;
            let affects = names.into_iter().take(AFFECTED_MAX).map(|(_, name)| name).collect();
            report.items.push(StorageProblem { affects, affects_omitted, ..problem });
        }
    }
    Ok(())
}

/// Visits the roots of the current state, except cache entries: without their data they are misses.
fn current_roots(
    ctx: &ServerContext,
    project: &ProjectName,
    visit: &mut dyn FnMut(StorageRoot<'_>),
) -> Result<(), RootsError> {
    storage_roots::roots(&ctx.replicated.local_view().state, &ctx.store, project, |root| {
        if root.kind != StorageKind::Cache {
            visit(root);
        }
    })
}

/// Names what the loss of a root affects, each with a rank that puts versions and deployments first.
fn affected_names(root: &StorageRoot<'_>) -> Vec<(u8, String)> {
    let RootKeeper::Reference(held) = root.keeper else {
        return vec![(3, root.keeper.to_string())];
    };
    let owner = match held.owner {
        BlobOwner::Task(task) => match task.run() {
            Some(run) => (2, BlobOwner::Run(run).to_string()),
            None => (2, format!("the logs of {task}")),
        },
        BlobOwner::Run(_) => (2, held.owner.to_string()),
        _ if held.kind == StorageKind::Provenance => (1, format!("reproducing {}", held.owner)),
        _ => (0, held.owner.to_string()),
    };
    match held.lifetime {
        BlobLifetime::WithVersion(version) => vec![owner, (1, format!("reproducing {version}"))],
        _ => vec![owner],
    }
}

fn problem(project: Option<&ProjectName>, kind: &str, detail: String) -> StorageProblem {
    let project = project.map(ToString::to_string).unwrap_or_default();
    StorageProblem { project, kind: kind.to_owned(), detail, ..Default::default() }
}
