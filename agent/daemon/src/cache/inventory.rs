//! Cache inventory: lists and prunes this node's cache when a user asks through the coordinator.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use runyard_proto::agent::agent_client::AgentClient;
use runyard_proto::agent::{CacheErasure, CacheReport, CacheRequest};
use runyard_proto::v1::{CacheItem, CachePrune, NodeCacheResponse};
use runyard_runtime::environment::CachedEnvironment;
use runyard_support::error_chain;
use runyard_transport::task::blocking;
use runyard_types::{ByteSize, Digest, ImageRef};

use super::{CacheContext, frameworks};
use crate::client::AgentChannels;
use crate::containers::ImageUsage;

/// Lists and prunes the cache or removes erased data from it, as requested, and sends the report to the coordinator.
pub(crate) async fn handle_cache_request(
    ctx: &Arc<CacheContext>,
    channels: &AgentChannels,
    request: CacheRequest,
) {
    let ctx = ctx.clone();
    let CacheRequest { ticket, prune, erased_chunks } = request;
    let joined = blocking(move || {
        if erased_chunks.is_empty() {
            return CacheReport { found: Some(list_and_prune(&ctx, prune)), ..Default::default() };
        }

        let chunks = erased_chunks.iter().filter_map(|chunk| Digest::from_slice(chunk).ok());
        let (removed_bytes, in_use_bytes) = ctx.stores.files.erase(&chunks.collect());
        let erasure = Some(CacheErasure { removed_bytes, in_use_bytes });
        CacheReport { erasure, ..Default::default() }
    });
    let report = joined
        .await
        .unwrap_or_else(|error| CacheReport { refused: error.to_string(), ..Default::default() });

    // The ticket tells the coordinator which waiting request the `Cached` RPC answers.
    let report = CacheReport { ticket, ..report };
    let mut client = AgentClient::new(channels.unary());
    if let Err(status) = client.cached(report).await {
        tracing::debug!(%status, "failed to send cache report");
    }
}

/// Selects the entries to prune.
#[derive(Debug, Clone, Copy)]
struct PruneRule {
    /// Only entries last used before this time are pruned.
    cutoff: SystemTime,
    /// Bytes to keep of each kind.
    keep_bytes: u64,
    dry_run: bool,
}

impl PruneRule {
    /// Builds the rule for a request. `None` gives a rule that prunes nothing.
    fn from_request(prune: Option<CachePrune>) -> Self {
        let Some(prune) = prune else {
            return Self { cutoff: UNIX_EPOCH, keep_bytes: u64::MAX, dry_run: true };
        };

        let unused = Duration::from_millis(prune.unused_ms.unwrap_or(0));
        let cutoff = SystemTime::now().checked_sub(unused).unwrap_or(UNIX_EPOCH);
        Self { cutoff, keep_bytes: prune.keep_bytes.unwrap_or(0), dry_run: prune.dry_run }
    }
}

fn list_and_prune(ctx: &CacheContext, prune: Option<CachePrune>) -> NodeCacheResponse {
    let rule = PruneRule::from_request(prune);
    let mut items = vec![prune_files(ctx, rule)];
    items.extend(prune_environments(ctx, rule));
    let with_sizes = true;
    items.extend(prune_items(frameworks::list(ctx, with_sizes), rule, |name| {
        frameworks::remove(ctx, name)
    }));
    items.extend(prune_images(ctx, rule));
    items.retain(|item| item.bytes > 0);
    NodeCacheResponse { items, limit_bytes: ctx.stores.files.limit() }
}

fn prune_files(ctx: &CacheContext, rule: PruneRule) -> CacheItem {
    let (usage, pruned_bytes) =
        ctx.stores.files.prune(epoch_ms(rule.cutoff), rule.keep_bytes, rule.dry_run);
    let held = ByteSize(usage.pinned_bytes);
    CacheItem {
        kind: "files".to_owned(),
        bytes: usage.bytes,
        count: usage.count,
        used_ms: usage.last_used_ms,
        held_by: match usage.pinned_bytes {
            0 => String::new(),
            _ => format!("{held} by workers"),
        },
        pruned_bytes,
        ..CacheItem::default()
    }
}

fn prune_environments(ctx: &CacheContext, rule: PruneRule) -> Vec<CacheItem> {
    let workers_by_environment = ctx.registry.environment_users();
    let item = |environment: CachedEnvironment| CacheItem {
        kind: "environment".to_owned(),
        held_by: match workers_by_environment.get(&environment.key) {
            Some(workers) => workers.join(", "),
            None if environment.in_use => "another agent on this host, or a build".to_owned(),
            None => String::new(),
        },
        name: environment.key,
        bytes: environment.bytes,
        count: 1,
        used_ms: epoch_ms(environment.last_used),
        ..CacheItem::default()
    };

    let items = ctx.stores.environments.list().into_iter().map(item).collect();
    prune_items(items, rule, |key| {
        ctx.stores.environments.remove_if_unused(key).map_err(|error| error_chain(&error))
    })
}

/// Lists and prunes the images that stages have used on this node. The engine stores them, along
/// with unrelated images that are left alone.
fn prune_images(ctx: &CacheContext, rule: PruneRule) -> Vec<CacheItem> {
    let Ok(engine) = ctx.stores.containers.engine() else { return Vec::new() };
    let users_by_image = ctx.stores.images.users(ctx.registry.image_users());
    let (present_images, engine_responds) = ctx.stores.images.list_present(&engine);

    let item = |ImageUsage { image, used_ms, bytes }: ImageUsage| {
        let name = image.to_string();
        let held_by = match users_by_image.get(&name) {
            Some(workers) => workers.join(", "),
            None if engine_responds => String::new(),
            None => format!("{} (not responding)", engine.name_and_version()),
        };
        let kind = "image".to_owned();
        CacheItem { kind, name, bytes, count: 1, used_ms, held_by, ..CacheItem::default() }
    };

    prune_items(present_images.into_iter().map(item).collect(), rule, |name| {
        let image = ImageRef::parse(name).map_err(|error| error_chain(&error))?;
        ctx.stores.images.remove(&engine, &image)
    })
}

/// Applies `rule` to the items of one kind, ordered least recently used first, and records what was
/// pruned. `remove` returns whether the item was removed. If it fails, the item records the error
/// and later items are pruned instead.
fn prune_items(
    mut items: Vec<CacheItem>,
    rule: PruneRule,
    remove: impl Fn(&str) -> Result<bool, String>,
) -> Vec<CacheItem> {
    let mut remaining_bytes: u64 = items.iter().map(|item| item.bytes).sum();
    for item in &mut items {
        let is_old = item.used_ms < epoch_ms(rule.cutoff);
        if !item.held_by.is_empty() || !is_old || remaining_bytes <= rule.keep_bytes {
            continue;
        }

        match if rule.dry_run { Ok(true) } else { remove(&item.name) } {
            Ok(true) => {
                item.pruned_bytes = item.bytes;
                remaining_bytes = remaining_bytes.saturating_sub(item.bytes);
            }
            Ok(false) => {}
            Err(error) => item.trouble = error,
        }
    }
    items
}

pub(super) fn epoch_ms(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prune_reports_removal_failure_and_evicts_other_entries() {
        let item = |name: &str, held_by: &str| CacheItem {
            name: name.into(),
            bytes: 10,
            held_by: held_by.into(),
            ..CacheItem::default()
        };
        let all = vec![item("bad", ""), item("held", "a-1/b.1:0"), item("c", ""), item("d", "")];
        let rule = PruneRule { cutoff: SystemTime::now(), keep_bytes: 30, dry_run: false };
        let pruned = prune_items(all, rule, |name| match name {
            "bad" => Err("the disk can only be read".into()),
            _ => Ok(true),
        });
        let pruned =
            pruned.iter().map(|item| (item.name.as_str(), item.pruned_bytes, &*item.trouble));
        let troubled = ("bad", 0, "the disk can only be read");
        assert_eq!(
            pruned.collect::<Vec<_>>(),
            [troubled, ("held", 0, ""), ("c", 10, ""), ("d", 0, "")]
        );
    }
}
