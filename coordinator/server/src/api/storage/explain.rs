//! Explains what keeps some data in the blob store, and until when.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};

use runyard_blobs::BlobStore;
use runyard_pipeline::{DatasetAt, DatasetRef};
use runyard_proto::v1::{StorageExplanation, StorageKeeper, StoredItem};
use runyard_state::{BlobLifetime, BlobOwner, BlobPart, BlobRef, RetentionRules, State};
use runyard_support::minute;
use runyard_types::{AliasName, Digest, ProjectName};
use tonic::Status;

use super::job::StorageJob;
use super::walk::{roots_containing, roots_failed};
use crate::api::names::{self, ResolvedTarget};
use crate::context::ServerContext;
use crate::storage_roots::{RootKeeper, RootSources, StorageRoot};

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
    let work =
        names::target(&view.state, project, name).map_err(|status| match name.contains('/') {
            true => status,
            false => Status::new(
                status.code(),
                format!(
                    "{}; for other data, write NAME@VERSION or a full digest",
                    status.message()
                ),
            ),
        })?;
    let items = work_items(&view.state, project, &work, output);
    match output {
        Some(output) if items.is_empty() => Err(Status::not_found(format!(
            "{name} has no output `{output}`; `runyard artifacts ls {name}` lists its outputs"
        ))),
        _ => Ok(ExplainedItems::Roots(items)),
    }
}

fn item(name: String, digest: Digest, expired: String) -> (Digest, StoredItem) {
    (digest, StoredItem { name, digest: digest.to_string(), expired, ..Default::default() })
}

/// Returns the model version and the dataset version that `[model://|dataset://]NAME@AT` names.
fn version_items(state: &State, project: &ProjectName, target: &str) -> Vec<(Digest, StoredItem)> {
    let (scheme, rest) = target.split_once("://").unwrap_or(("", target));
    let Some((name, at)) = rest.split_once('@') else { return Vec::new() };
    let model = || {
        let model = state.model(project, &name.parse().ok()?)?;
        let alias = || Some(model.aliases.get(&AliasName::new(at).ok()?)?.version);
        let version = model.version(at.parse().ok().or_else(alias)?)?;
        Some(item(format!("model {name}@{}", version.number), version.root, String::new()))
    };
    let dataset = || {
        let dataset = state.dataset(project, &name.parse().ok()?)?;
        let version = match rest.parse::<DatasetRef>().ok()?.at {
            DatasetAt::Latest => dataset.latest(),
            DatasetAt::Version(number) => dataset.version(number),
            DatasetAt::Alias(alias) => dataset.version(dataset.aliases.get(&alias)?.version),
        }?;
        let removed = version.removed.as_ref().map(|it| format!("removed by {}", it.principal));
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
fn work_items(
    state: &State,
    project: &ProjectName,
    target: &ResolvedTarget<'_>,
    output: Option<&str>,
) -> Vec<(Digest, StoredItem)> {
    let (rules, tasks) = (RetentionRules::new(state, project), target.tasks(state));
    let mut items = Vec::new();
    let mut add = |held: BlobRef<'_>| {
        let is_meant = match (output, held.owner) {
            (Some(output), _) => held.part == BlobPart::Output(output),
            (None, BlobOwner::Run(_)) => matches!(target, ResolvedTarget::Run(_)),
            (None, _) => true,
        };
        if is_meant {
            let expired = match held.lifetime {
                BlobLifetime::Expired(data) => state.retention.describe_expiry(project, data),
                _ => String::new(),
            };
            items.push(item(held.to_string(), held.digest, expired));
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
    first: Vec<(u64, StorageKeeper)>,
    omitted: u64,
}

impl KeeperList {
    fn add(&mut self, root: &StorageRoot<'_>) {
        let ranked = keeper(root);
        // A task may reference one tree twice, as when two of its outputs are equal.
        if self.first.contains(&ranked) {
            return;
        }
        self.first.push(ranked);
        self.first.sort_by_key(|(rank, _)| Reverse(*rank));
        if self.first.len() > KEEPERS_MAX {
            self.first.pop();
            self.omitted += 1;
        }
    }

    fn describe(self, item: StoredItem) -> StoredItem {
        let keepers = self.first.into_iter().map(|(_, keeper)| keeper).collect();
        StoredItem { keepers, keepers_omitted: self.omitted, ..item }
    }
}

fn keeper(root: &StorageRoot<'_>) -> (u64, StorageKeeper) {
    let lasting = |lifetime: BlobLifetime<'_>, owner: Option<BlobOwner<'_>>| match lifetime {
        BlobLifetime::WithOwner => match owner {
            Some(BlobOwner::Dataset(..)) => (u64::MAX, "`runyard datasets rm`".to_owned(), None),
            Some(BlobOwner::Run(_) | BlobOwner::Task(_)) => {
                (u64::MAX, "`runyard rm`".to_owned(), None)
            }
            Some(BlobOwner::Tracking) => {
                (u64::MAX, "its MLflow run or model is deleted, or `runyard rm`".to_owned(), None)
            }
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
        BlobLifetime::Retained(data, Some(at)) => {
            (at.0, format!("{} (retention for {})", minute(at), data.as_str()), Some(at.0))
        }
        BlobLifetime::Retained(data, None) | BlobLifetime::Expired(data) => (
            u64::MAX - 2,
            format!("no limit (the retention for {} is `never`)", data.as_str()),
            None,
        ),
    };
    let (rank, until, until_ms) = match root.keeper {
        RootKeeper::Reference(held) => lasting(held.lifetime, Some(held.owner)),
        RootKeeper::CacheEntry { lifetime, .. } => lasting(lifetime, None),
        RootKeeper::AgentUpgrade(_) => (1, "the next upgrade".to_owned(), None),
        RootKeeper::Backup(_) => (0, "the backup is pruned".to_owned(), None),
    };
    let (name, kind) = (root.keeper.to_string(), root.kind.as_str().to_owned());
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
    let sources = RootSources::load(state, store).map_err(|error| roots_failed(&error))?;
    job.begin(format!("listing the references of project {project}"), 0)?;
    let roots = |visit: &mut dyn FnMut(StorageRoot<'_>)| {
        sources.roots(project, visit).map_err(|error| roots_failed(&error))
    };
    let items = match items {
        ExplainedItems::Roots(items) => {
            let mut lists: HashMap<Digest, KeeperList> =
                items.iter().map(|(digest, _)| (*digest, KeeperList::default())).collect();
            roots(&mut |root| {
                lists.get_mut(&root.digest).into_iter().for_each(|list| list.add(&root))
            })?;
            let list = |digest: &Digest| lists.get(digest).cloned().unwrap_or_default();
            items.into_iter().map(|(digest, item)| list(&digest).describe(item)).collect()
        }
        ExplainedItems::Digest(digest) => {
            let mut all = BTreeSet::new();
            roots(&mut |root| {
                all.insert((root.digest, root.shape));
            })?;
            let above = roots_containing(job, (store, project), &all, |chunk, _| {
                (chunk == digest).then_some(())
            })?;
            if above.is_empty() && !store.find_missing(project, &[digest]).is_empty() {
                return Err(Status::not_found(format!(
                    "the store of project {project} does not have {digest}; it may have been collected"
                )));
            }
            let mut list = KeeperList::default();
            roots(&mut |root| {
                if above.contains_key(&(root.digest, root.shape)) {
                    list.add(&root);
                }
            })?;
            vec![list.describe(item(digest.short(), digest, String::new()).1)]
        }
    };
    Ok(StorageExplanation { items })
}
