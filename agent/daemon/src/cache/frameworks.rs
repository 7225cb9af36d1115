//! Lists and evicts the projects' Hugging Face, PyTorch, Triton and vLLM caches.

use runyard_proto::v1::CacheItem;
use runyard_support::error_chain;

use super::CacheContext;
use super::inventory::epoch_ms;
use crate::worker::{FrameworkCache, FrameworkCaches};

/// The kind of these entries in a cache listing.
const KIND: &str = "frameworks";

/// Lists the caches, least recently used first, and marks those in use as used now. Sizes are 0
/// unless `with_sizes`, because they take a directory walk.
pub(super) fn list(ctx: &CacheContext, with_sizes: bool) -> Vec<CacheItem> {
    let caches = FrameworkCaches::new(&ctx.paths);
    let item = |FrameworkCache { name, last_used }: FrameworkCache| {
        let users = ctx.registry.framework_cache_users(FrameworkCaches::project_of_entry(&name));
        if !users.is_empty() {
            caches.touch(&name);
        }
        CacheItem {
            kind: KIND.to_owned(),
            bytes: if with_sizes { caches.bytes(&name) } else { 0 },
            name,
            count: 1,
            used_ms: epoch_ms(last_used),
            held_by: users.join(", "),
            ..CacheItem::default()
        }
    };

    caches.list().into_iter().map(item).collect()
}

/// Removes an entry unless a worker uses it. Returns whether it was removed.
pub(super) fn remove(ctx: &CacheContext, name: &str) -> Result<bool, String> {
    let is_in_use = |project: &str| !ctx.registry.framework_cache_users(project).is_empty();
    FrameworkCaches::new(&ctx.paths).remove(name, is_in_use).map_err(|error| error_chain(&error))
}
