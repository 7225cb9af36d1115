//! Explains what keeps some data in the blob store, and until when.
//!
//! A root is a tree or blob that garbage collection must keep. Its keeper is what references it,
//! such as a run, a model version, a cache entry or a backup.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use runyard_blobs::BlobStore;
use runyard_controllers::storage_roots::{RootKeeper, RootSources, StorageRoot};
use runyard_pipeline::{DatasetAt, DatasetRef};
use runyard_proto::v1::{StorageExplanation, StorageKeeper, StoredItem};
use runyard_requests::grpc_status::store_status;
use runyard_requests::names::{self, ResolvedTarget};
use runyard_state::{BlobLifetime, BlobOwner, BlobPart, BlobRef, RetentionRules, State};
use runyard_types::{AliasName, Digest, ProjectName, format_utc_minute};
use tonic::Status;

use super::job::{StorageJob, UNKNOWN_SIZE};
use super::walk::{roots_containing, roots_error_to_status};
use crate::context::ServerContext;

/// Maximum number of keepers listed for one item. All are counted.
const KEEPERS_MAX: usize = 10;

/// The objects that a request asks about.
#[derive(Debug)]
pub(super) enum ExplainedItems {
    /// A digest, which may be any part of a root.
    Digest(Digest),
    Roots(Vec<(Digest, StoredItem)>),
}

/// Finds the objects that `target` stands for.
pub(super) async fn resolve(
    ctx: &ServerContext,
    state: &State,
    project: &ProjectName,
    target: &str,
) -> Result<ExplainedItems, Status> {
    if let Ok(digest) = Digest::parse(target) {
        return Ok(ExplainedItems::Digest(digest));
    }

    let items = version_items(state, project, target);
    if !items.is_empty() {
        return Ok(ExplainedItems::Roots(items));
    }
    if target.contains("://")
        || !target.starts_with('@') && !target.contains('/') && target.contains('@')
    {
        return Err(Status::not_found(format!(
            "version `{target}` not found in project {project}; write NAME@VERSION or NAME@ALIAS, and see \
             `runyard models ls` and `runyard datasets ls`"
        )));
    }

    // A task's label may contain a colon.
    let output = target
        .rsplit_once(':')
        .filter(|(head, output)| head.contains('/') && !output.contains(']'));
    let (name, output) = output.map_or((target, None), |(head, output)| (head, Some(output)));
    let view = ctx.with_archived(project.as_str(), name).await?.replicated.local_view();
    let resolved = names::resolve_target(&view.state, project, name).map_err(|status| {
        if name.contains('/') {
            return status;
        }
        let message =
            format!("{}; for other data, write NAME@VERSION or a full digest", status.message());
        Status::new(status.code(), message)
    })?;

    let items = task_items(&view.state, project, &resolved, output);
    match output {
        Some(output) if items.is_empty() => Err(Status::not_found(format!(
            "{name} has no output `{output}`; `runyard artifacts ls {name}` lists its outputs"
        ))),
        _ => Ok(ExplainedItems::Roots(items)),
    }
}

/// `expired` says why the data is no longer kept, and is empty while it is.
fn item(name: String, digest: Digest, expired: String) -> (Digest, StoredItem) {
    (digest, StoredItem { name, digest: digest.to_string(), expired, ..Default::default() })
}

/// Returns the model version and the dataset version that `[model://|dataset://]NAME@AT` names.
fn version_items(state: &State, project: &ProjectName, target: &str) -> Vec<(Digest, StoredItem)> {
    let (scheme, rest) = target.split_once("://").unwrap_or(("", target));
    let Some((name, selector)) = rest.split_once('@') else { return Vec::new() };

    let model = || {
        let model = state.model(project, &name.parse().ok()?)?;
        let alias = || Some(model.aliases.get(&AliasName::new(selector).ok()?)?.version);
        let number = selector.parse().ok().or_else(alias)?;
        let root = model.recorded_version(number)?.root;
        let removed = model.removed.get(&number).map(|removed| removed.removal.to_string());
        Some(item(format!("model {name}@{number}"), root, removed.unwrap_or_default()))
    };
    let dataset = || {
        let dataset = state.dataset(project, &name.parse().ok()?)?;
        let version = match rest.parse::<DatasetRef>().ok()?.at {
            DatasetAt::Latest => dataset.latest(),
            DatasetAt::Version(number) => dataset.version(number),
            DatasetAt::Alias(alias) => dataset.version(dataset.aliases.get(&alias)?.version),
        }?;
        let removed = version.removed.as_ref().map(ToString::to_string);
        Some(item(
            format!("dataset {name}@{}", version.number),
            version.root,
            removed.unwrap_or_default(),
        ))
    };

    let model = matches!(scheme, "" | "model").then(model).flatten();
    model.into_iter().chain(matches!(scheme, "" | "dataset").then(dataset).flatten()).collect()
}

/// Returns the references of a run, or of some tasks, or only their output `output`.
fn task_items(
    state: &State,
    project: &ProjectName,
    target: &ResolvedTarget<'_>,
    output: Option<&str>,
) -> Vec<(Digest, StoredItem)> {
    let rules = RetentionRules::new(state, project);
    let tasks = target.tasks(state);

    let mut items = Vec::new();
    let mut add = |reference: BlobRef<'_>| {
        let is_selected = match (output, reference.owner) {
            (Some(output), _) => matches!(
                reference.part,
                BlobPart::Output(name) | BlobPart::Kept { name, .. } if name == output
            ),
            (None, BlobOwner::Run(_)) => matches!(target, ResolvedTarget::Run(_)),
            (None, _) => true,
        };
        if is_selected {
            let expired = match reference.lifetime {
                BlobLifetime::Expired(data) => state.retention.describe_expiry(project, data),
                _ => String::new(),
            };
            items.push(item(reference.to_string(), reference.digest, expired));
        }
    };

    match tasks.first().and_then(|task| state.run(project, task.key.run()?)) {
        Some(run) => rules.visit_run(run, tasks, &mut add),
        None => tasks.iter().for_each(|task| rules.visit_replica(task, &mut add)),
    }
    items
}

/// The longest-lasting keepers of one object.
#[derive(Debug, Clone, Default)]
struct KeeperList {
    /// Each with a rank that is higher the longer it lasts.
    longest_lasting: Vec<(u64, StorageKeeper)>,
    omitted: u64,
}

impl KeeperList {
    fn add(&mut self, root: &StorageRoot<'_>) {
        let ranked = ranked_keeper(root);
        // A task may reference one tree twice, as when two of its outputs are equal.
        if self.longest_lasting.contains(&ranked) {
            return;
        }

        self.longest_lasting.push(ranked);
        self.longest_lasting.sort_by_key(|(rank, _)| Reverse(*rank));
        if self.longest_lasting.len() > KEEPERS_MAX {
            self.longest_lasting.pop();
            self.omitted += 1;
        }
    }

    fn describe(self, item: StoredItem) -> StoredItem {
        let keepers = self.longest_lasting.into_iter().map(|(_, keeper)| keeper).collect();
        StoredItem { keepers, keepers_omitted: self.omitted, ..item }
    }
}

/// Describes what keeps `root`, with a rank that is higher the longer it lasts.
pub(super) fn ranked_keeper(root: &StorageRoot<'_>) -> (u64, StorageKeeper) {
    let rank_and_end = |lifetime: BlobLifetime<'_>, owner: Option<BlobOwner<'_>>| match lifetime {
        BlobLifetime::WithOwner => match owner {
            Some(BlobOwner::Dataset(..)) => (u64::MAX, "`runyard datasets rm`".to_owned(), None),
            Some(BlobOwner::Model(..)) => (u64::MAX, "`runyard models rm`".to_owned(), None),
            Some(BlobOwner::Run(_) | BlobOwner::Task(_)) => {
                (u64::MAX, "`runyard rm`".to_owned(), None)
            }
            Some(BlobOwner::Tracking) => {
                (u64::MAX, "its MLflow run or model is deleted, or `runyard rm`".to_owned(), None)
            }
            Some(BlobOwner::Capture(_)) => (u64::MAX, "it has become rows".to_owned(), None),
            Some(BlobOwner::Trigger(_)) => {
                (u64::MAX, "the trigger is replaced or removed".to_owned(), None)
            }
            _ => (u64::MAX, "forever".to_owned(), None),
        },
        BlobLifetime::WithVersion(version) => {
            (u64::MAX - 1, format!("as long as {version} exists"), None)
        }
        BlobLifetime::Unfinished => {
            (u64::MAX - 3, "its retention begins when it ends".to_owned(), None)
        }
        BlobLifetime::Retained(data, Some(at)) => (
            at.0,
            format!("{} (retention for {})", format_utc_minute(at), data.as_str()),
            Some(at.0),
        ),
        BlobLifetime::Retained(data, None) | BlobLifetime::Expired(data) => (
            u64::MAX - 2,
            format!("no limit (the retention for {} is `never`)", data.as_str()),
            None,
        ),
    };

    let (rank, until, until_ms) = match root.keeper {
        RootKeeper::Reference(reference) => rank_and_end(reference.lifetime, Some(reference.owner)),
        RootKeeper::CacheEntry { lifetime, .. } => rank_and_end(lifetime, None),
        RootKeeper::AgentUpgrade(_) => (1, "the next upgrade".to_owned(), None),
        RootKeeper::Backup(file) => {
            let end = runyard_backup::describe_saved_backup_end(file);
            (0, end.unwrap_or_else(|| "the backup is pruned".to_owned()), None)
        }
    };
    let name = root.keeper.to_string();
    let kind = root.kind.as_str().to_owned();
    (rank, StorageKeeper { name, kind, until, until_ms })
}

/// Lists the keepers of each item.
pub(super) fn explain(
    job: &StorageJob,
    state: &State,
    store: &BlobStore,
    project: &ProjectName,
    items: ExplainedItems,
) -> Result<StorageExplanation, Status> {
    let sources = RootSources::load(state, store).map_err(|error| roots_error_to_status(&error))?;
    job.begin_step(format!("listing the references of project {project}"), UNKNOWN_SIZE)?;
    let visit_roots = |visit: &mut dyn FnMut(StorageRoot<'_>)| {
        sources.visit_roots(project, visit).map_err(|error| roots_error_to_status(&error))
    };

    let items = match items {
        ExplainedItems::Roots(items) => {
            let mut lists: HashMap<Digest, KeeperList> =
                items.iter().map(|(digest, _)| (*digest, KeeperList::default())).collect();
            visit_roots(&mut |root| {
                lists.get_mut(&root.digest).into_iter().for_each(|list| list.add(&root))
            })?;
            let list = |digest: &Digest| lists.get(digest).cloned().unwrap_or_default();
            items.into_iter().map(|(digest, item)| list(&digest).describe(item)).collect()
        }
        ExplainedItems::Digest(digest) => {
            let mut root_keys = BTreeSet::new();
            visit_roots(&mut |root| {
                // A root's `shape` says how to find the chunks that it reaches.
                root_keys.insert((root.digest, root.shape));
            })?;
            let containing_roots = roots_containing(job, store, project, &root_keys, |chunk| {
                Ok((*chunk == digest).then_some(()))
            })?;
            if containing_roots.is_empty()
                && !store.is_chunk_stored(project, &digest).map_err(store_status)?
            {
                return Err(Status::not_found(format!(
                    "the store of project {project} does not have {digest}; it may have been collected"
                )));
            }

            let mut list = KeeperList::default();
            visit_roots(&mut |root| {
                if containing_roots.contains_key(&(root.digest, root.shape)) {
                    list.add(&root);
                }
            })?;
            let (_, stored_item) = item(digest.short(), digest, String::new());
            vec![list.describe(stored_item)]
        }
    };
    Ok(StorageExplanation { items })
}
