//! Verifies the blob store, and names what its damage affects.
//!
//! The store keeps chunks in files called packs. A root is a tree or blob that must be kept, such
//! as a task's output.

use std::collections::{BTreeSet, HashMap};

use runyard_controllers::storage_roots::{self, RootKeeper, RootsError, StorageRoot};
use runyard_proto::v1::{StorageCheckReport, StorageProblem};
use runyard_state::{BlobLifetime, BlobOwner, StorageKind};
use runyard_support::error_chain;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use super::job::{StorageJob, UNKNOWN_SIZE};
use super::walk::roots_containing;
use crate::context::ServerContext;

/// Limits on the problems in a report, and on the names for each. All are counted.
const PROBLEMS_MAX: usize = 200;
const AFFECTED_MAX: usize = 100;

// The order in which a problem lists what it affects, lowest first.
const RANK_VERSION_OR_DEPLOYMENT: u8 = 0;
const RANK_REPRODUCTION: u8 = 1;
const RANK_RUN_OR_LOGS: u8 = 2;
const RANK_BACKUP_OR_UPGRADE: u8 = 3;

pub(super) fn check(
    job: &StorageJob,
    ctx: &ServerContext,
    projects: &[ProjectName],
) -> Result<StorageCheckReport, Status> {
    let store = &ctx.store;
    job.begin_step("probing the store".to_owned(), UNKNOWN_SIZE)?;
    let mut report =
        StorageCheckReport { location: store.location().to_string(), ..Default::default() };

    // The packs of a store that cannot be reached would all seem to be lost.
    if let Err(error) = store.check_reachable().and_then(|()| store.raw_files().probe()) {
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
    job.begin_step(format!("reading the packs of project {project}"), UNKNOWN_SIZE)?;
    let verification = match ctx.store.verify_packs(project) {
        Ok(verification) => verification,
        Err(error) => {
            report.items.push(problem(Some(project), "store", error_chain(&error)));
            return Ok(());
        }
    };

    // Otherwise, uploading the same content again would skip the lost chunks.
    if let Err(error) = ctx.store.unindex_lost_chunks(project, &verification) {
        report.items.push(problem(Some(project), "store", error_chain(&error)));
    }
    report.packs += verification.packs;
    report.bytes += verification.bytes;

    let mut problem_by_chunk: HashMap<Digest, usize> = HashMap::new();
    let mut problems = Vec::new();
    for (index, pack) in verification.problems.into_iter().enumerate() {
        problem_by_chunk.extend(pack.lost_chunks.iter().map(|chunk| (*chunk, index)));
        problems.push(StorageProblem {
            subject: pack.pack,
            ..problem(Some(project), "pack", pack.reason)
        });
    }
    // One more problem covers chunks that are in no known pack, as when their pack was already gone
    // when the store was opened.
    let missing_data_index = problems.len();
    problems.push(problem(
        Some(project),
        "missing data",
        "referenced data is in no pack".to_owned(),
    ));

    job.begin_step(format!("looking up the data of project {project}"), UNKNOWN_SIZE)?;
    let mut roots = BTreeSet::new();
    let mut listing = current_roots(ctx, project, &mut |root| {
        roots.insert((root.digest, root.shape));
    });
    let damaged_roots = roots_containing(job, &ctx.store, project, &roots, |chunk| {
        Ok(match problem_by_chunk.get(chunk) {
            Some(index) => Some(*index),
            None => (!ctx.store.is_chunk_stored(project, chunk)?).then_some(missing_data_index),
        })
    });
    // Stop if the client has disconnected, rather than report that as damage.
    job.record_progress(0)?;
    let damaged_roots = damaged_roots.unwrap_or_else(|status| {
        report.items.push(problem(Some(project), "references", status.message().to_owned()));
        HashMap::new()
    });

    let mut names_by_problem = vec![BTreeSet::new(); problems.len()];
    if !damaged_roots.is_empty() {
        // The roots are listed again, because data may have expired and been collected since.
        let second_listing = current_roots(ctx, project, &mut |root| {
            for index in damaged_roots.get(&(root.digest, root.shape)).into_iter().flatten() {
                names_by_problem[*index].extend(affected_names(&root));
            }
        });
        listing = listing.and(second_listing);
    }
    if let Err(error) = &listing {
        report.items.push(problem(Some(project), "references", error_chain(error)));
    }

    for (index, (problem, names)) in problems.into_iter().zip(names_by_problem).enumerate() {
        if index != missing_data_index || !names.is_empty() {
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
    storage_roots::visit_roots(&ctx.replicated.local_view().state, &ctx.store, project, |root| {
        if root.kind != StorageKind::Cache {
            visit(root);
        }
    })
}

/// Names what the loss of a root affects, each with a rank that puts versions and deployments first.
///
/// A root's `keeper` is the reason why it is stored: a backup, an agent upgrade, or a reference from
/// the state or the archive. Only a reference has an `owner`, the entity that the data belongs to.
fn affected_names(root: &StorageRoot<'_>) -> Vec<(u8, String)> {
    let RootKeeper::Reference(reference) = root.keeper else {
        return vec![(RANK_BACKUP_OR_UPGRADE, root.keeper.to_string())];
    };

    let ranked_owner = match reference.owner {
        BlobOwner::Task(task) => match task.run() {
            Some(run) => (RANK_RUN_OR_LOGS, BlobOwner::Run(run).to_string()),
            None => (RANK_RUN_OR_LOGS, format!("the logs of {task}")),
        },
        BlobOwner::Run(_) => (RANK_RUN_OR_LOGS, reference.owner.to_string()),
        _ if reference.kind == StorageKind::Provenance => {
            (RANK_REPRODUCTION, format!("reproducing {}", reference.owner))
        }
        _ => (RANK_VERSION_OR_DEPLOYMENT, reference.owner.to_string()),
    };
    match reference.lifetime {
        BlobLifetime::WithVersion(version) => {
            vec![ranked_owner, (RANK_REPRODUCTION, format!("reproducing {version}"))]
        }
        _ => vec![ranked_owner],
    }
}

fn problem(project: Option<&ProjectName>, kind: &str, detail: String) -> StorageProblem {
    let project = project.map(ToString::to_string).unwrap_or_default();
    StorageProblem { project, kind: kind.to_owned(), detail, ..Default::default() }
}
