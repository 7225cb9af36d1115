//! Counts the new rows of the dataset versions for which a trigger has `min-new-rows`. A captured
//! dataset needs no count, because the state has its numbers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_blobs::store::unless_unavailable;
use runyard_blobs::tree::{FileEntry, TreeListing};
use runyard_leader::requeue::Requeue;
use runyard_pipeline::Notify;
use runyard_replication::{ProposalError, StateView};
use runyard_requests::grpc_status::{proposal_status, store_unavailable, task_failed};
use runyard_state::entity::{DataFiring, DataTrigger, DataTriggerKey, TriggerOwner};
use runyard_state::{Command, CountNewRows, FiringWait, State};
use runyard_support::truncate_with_ellipsis;
use runyard_tables::FileKind;
use runyard_transport::task::blocking;
use runyard_types::{Digest, ProjectName};
use tonic::Status;

use crate::context::ControllerContext;
use crate::gate::row_count_job::{RowCount, count_rows};
use crate::{RETRY_INTERVAL, slow_steps};

/// Maximum size of a table that is counted. The child process holds it in memory.
const FILE_BYTES_MAX: u64 = 1 << 30;
const REASON_BYTES_MAX: usize = 800;
/// Number of [slots](slow_steps::run) for counts.
const COUNT_SLOTS: usize = 1;

pub(crate) async fn pass(ctx: ControllerContext) -> Result<Requeue, Status> {
    let ctx = &ctx;
    let step = move |view: Arc<StateView>, key: DataTriggerKey| async move {
        match Box::pin(count_trigger(ctx, &view.state, &key)).await {
            Ok(()) => Requeue::OnChange,
            Err(error) => {
                tracing::warn!(project = %key.0, %error, "failed to count new rows; will retry");
                Requeue::After(RETRY_INTERVAL)
            }
        }
    };
    Ok(slow_steps::run(&ctx.replicated, COUNT_SLOTS, uncounted_triggers, step).await)
}

fn uncounted_triggers(state: &State) -> Vec<DataTriggerKey> {
    let triggers = state.data_triggers.triggers.iter();
    let due = triggers.filter(|(key, it)| !uncounted_firings(state, &key.0, it).is_empty());
    due.map(|(key, _)| key.clone()).collect()
}

fn uncounted_firings(
    state: &State,
    project: &ProjectName,
    trigger: &DataTrigger,
) -> Vec<DataFiring> {
    let uncounted = trigger.pending.iter().filter(|firing| {
        state.firing_wait(project, trigger, firing, state.clock.wall) == Some(FiringWait::Uncounted)
    });
    uncounted.cloned().collect()
}

/// Proposes the counts that a trigger's firings wait for.
async fn count_trigger(
    ctx: &ControllerContext,
    state: &State,
    key: &DataTriggerKey,
) -> Result<(), Status> {
    let Some(trigger) = state.data_triggers.triggers.get(key) else { return Ok(()) };
    for firing in uncounted_firings(state, &key.0, trigger) {
        let new_rows = count_firing(ctx, state, key, trigger, &firing).await?;
        let alert = match new_rows {
            Ok(_) => None,
            Err(_) => Some(webhooks(state, key, trigger).await),
        };

        let DataFiring { number: firing, version, .. } = firing;
        let count = CountNewRows { trigger: key.clone(), firing, version, new_rows, alert };
        match ctx.replicated.propose(Command::CountNewRows(count)).await {
            // A refusal means that a newer version has arrived.
            Ok(_) | Err(ProposalError::Refused(_)) => {}
            Err(error) => return Err(proposal_status(error)),
        }
    }
    Ok(())
}

/// Returns the number of new rows in a firing's version. The inner error says why it is unknown.
async fn count_firing(
    ctx: &ControllerContext,
    state: &State,
    (project, _): &DataTriggerKey,
    trigger: &DataTrigger,
    firing: &DataFiring,
) -> Result<Result<u64, String>, Status> {
    let Some((name, conditions)) = trigger.conditions_of(firing) else { return Ok(Ok(0)) };
    if conditions.min_new_labels > 0 {
        return Ok(Err(CountNewRows::no_labels_reason(name)));
    }

    let stored_root = |number: u64| {
        let version = state.dataset(project, name)?.version(number)?;
        (version.removed.is_none() && version.in_place.is_none()).then_some(version.root)
    };
    let base_root = trigger.progress.get(name).and_then(|it| stored_root(it.base_version));
    let counted = match stored_root(firing.version) {
        Some(root) => count_added_rows(ctx, project, base_root, root).await?,
        None => Err("the version is in place or was removed, so the store lacks it".to_owned()),
    };

    Ok(counted.map_err(|cause| {
        let cause = truncate_with_ellipsis(&cause, REASON_BYTES_MAX);
        format!("cannot count its rows: {cause}. Add readable tables, or remove `min-new-rows`")
    }))
}

async fn count_added_rows(
    ctx: &ControllerContext,
    project: &ProjectName,
    base_root: Option<Digest>,
    root: Digest,
) -> Result<Result<u64, String>, Status> {
    let (store, owned_project) = (Arc::clone(&ctx.store), project.clone());
    let list = move || {
        let base = base_root.and_then(|root| store.listing(&owned_project, root).ok());
        (base, store.listing(&owned_project, root).map_err(|error| error.to_string()))
    };
    let listed = blocking(move || unless_unavailable(list)).await;
    let listed = listed.map_err(task_failed("list a dataset"))?.ok_or_else(store_unavailable)?;
    let (base, tree) = match listed {
        (base, Ok(tree)) => (base, tree),
        (_, Err(cause)) => return Ok(Err(cause)),
    };

    let changes = ChangedTables::between(base.as_ref(), &tree);
    let files = Vec::from_iter(changes.added.iter().chain(&changes.replaced).copied());
    if let Some(file) = files.iter().find(|file| file.size > FILE_BYTES_MAX) {
        return Ok(Err(format!("{} is larger than {} GiB", file.path, FILE_BYTES_MAX >> 30)));
    }

    let counts = count_rows(ctx, project, &files).await?;
    Ok(counts.and_then(|counts| changes.new_rows(&counts)))
}

/// The files in which a version can have rows that its base lacks.
#[derive(Debug)]
struct ChangedTables<'a> {
    /// The tables whose content the base does not have under any name.
    added: Vec<&'a FileEntry>,
    /// The base's files at the paths of those.
    replaced: Vec<&'a FileEntry>,
    /// Whether the change may have rows in another form, such as images or an unknown format.
    may_hide_rows: bool,
}

impl<'a> ChangedTables<'a> {
    fn between(base: Option<&'a TreeListing>, tree: &'a TreeListing) -> Self {
        let kind = |file: &FileEntry| FileKind::of_path(file.path.as_str());
        let base_files = base.map_or(&[][..], |base| &base.files[..]);
        let base_contents = BTreeSet::from_iter(base_files.iter().map(|file| file.chunks));

        let mut added =
            Vec::from_iter(tree.files.iter().filter(|it| !base_contents.contains(&it.chunks)));
        let may_hide_rows = !tree.files.iter().any(|file| kind(file).may_be_table())
            || added
                .iter()
                .any(|file| matches!(kind(file), FileKind::LeftOut(_) | FileKind::NoExtension));
        added.retain(|file| kind(file).may_be_table());

        let paths = BTreeSet::from_iter(added.iter().map(|file| file.path.as_str()));
        let replaced = base_files.iter().filter(|it| paths.contains(it.path.as_str())).collect();
        Self { added, replaced, may_hide_rows }
    }

    /// Sums the rows by which each table has grown. `counts` are those of `added`, then of `replaced`.
    fn new_rows(&self, counts: &[RowCount]) -> Result<u64, String> {
        let old_counts = self.replaced.iter().zip(counts.iter().skip(self.added.len()));
        let old_counts: BTreeMap<&str, u64> = old_counts
            .filter_map(|(file, count)| Some((file.path.as_str(), count.clone().ok()??)))
            .collect();

        let mut new_rows = None;
        for (file, count) in self.added.iter().zip(counts) {
            let count = count.clone().map_err(|error| format!("{}: {error}", file.path))?;
            let Some(count) = count else { continue };
            let old_count = old_counts.get(file.path.as_str()).copied().unwrap_or(0);
            new_rows = Some(count.saturating_sub(old_count).saturating_add(new_rows.unwrap_or(0)));
        }

        match new_rows {
            None if self.may_hide_rows => {
                Err("none of its new files is a table in CSV, TSV, JSON, Parquet or Arrow"
                    .to_owned())
            }
            _ => Ok(new_rows.unwrap_or(0)),
        }
    }
}

/// Returns the `notify:` of the file that declares a trigger.
async fn webhooks(
    state: &State,
    (project, owner): &DataTriggerKey,
    trigger: &DataTrigger,
) -> Vec<Notify> {
    if let TriggerOwner::Repository { repository, file } = owner {
        let repository = state.ci.repositories.get(&(project.clone(), repository.clone()));
        return repository.and_then(|it| it.webhooks.get(file).cloned()).unwrap_or_default();
    }

    match &trigger.template {
        Some(template) => runyard_ci::template_webhooks(template).await,
        None => Vec::new(),
    }
}
