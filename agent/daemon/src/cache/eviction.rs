//! Automatic cache eviction. Entries are evicted when they exceed the age or size limit. Under disk
//! pressure, any unused entry is evicted, least recently used first.

use std::path::Path;

use runyard_support::{error_chain, wall_ms};
use runyard_types::ImageRef;

use super::inventory::epoch_ms;
use super::{CacheContext, frameworks};
use crate::host::file_system_device;
use crate::worker::FrameworkCaches;

/// The limit of environments and framework caches, unless the agent is given one.
const DEFAULT_LIMIT_BYTES: u64 = 20 << 30;

/// An environment, framework cache or image. These are few and are evicted one by one; code and
/// input files are many and are pruned by size.
#[derive(Debug)]
enum EvictionCandidate {
    Environment(String),
    /// A project's Hugging Face, torch and Triton caches.
    Frameworks(String),
    Image(ImageRef),
}

impl EvictionCandidate {
    /// Evicts the entry unless it is in use. Returns whether it was evicted.
    fn remove(&self, ctx: &CacheContext) -> bool {
        let stores = &ctx.stores;
        let removed = match self {
            Self::Environment(key) => {
                stores.environments.remove_if_unused(key).map_err(|error| error_chain(&error))
            }
            Self::Frameworks(name) => frameworks::remove(ctx, name),
            Self::Image(image) => match stores.containers.engine() {
                Ok(engine) => stores.images.remove(&engine, image),
                Err(_) => Ok(false),
            },
        };

        match &removed {
            Ok(true) => tracing::info!(what = ?self, "evicted unused cache entry"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(what = ?self, error, "failed to evict cache entry; trying the next one")
            }
        }
        removed.unwrap_or(false)
    }
}

/// Evicts entries older than the age limit, and Python environments and framework caches over the
/// size limit that they share. Blocks.
pub(crate) fn enforce_limits(ctx: &CacheContext) {
    if let Some(age) = ctx.age_max {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let cutoff_ms = wall_ms().saturating_sub(age);
        let (keep_bytes, dry_run) = (0, false);
        let (_usage, bytes) = ctx.stores.files.prune(cutoff_ms, keep_bytes, dry_run);
        if bytes > 0 {
            tracing::info!(bytes, "evicted unused code and input files");
        }

        let expired = idle_entries(ctx, |_store| true)
            .into_iter()
            .take_while(|(used_ms, _)| *used_ms < cutoff_ms);
        for (_, candidate) in expired {
            candidate.remove(ctx);
        }
    }

    let environments = ctx.stores.environments.list().into_iter();
    let environments = environments.map(|environment| {
        (
            epoch_ms(environment.last_used),
            environment.bytes,
            EvictionCandidate::Environment(environment.key),
        )
    });
    let with_sizes = true;
    let caches = frameworks::list(ctx, with_sizes).into_iter();
    let caches =
        caches.map(|cache| (cache.used_ms, cache.bytes, EvictionCandidate::Frameworks(cache.name)));
    let limit = ctx.bytes_max.unwrap_or(DEFAULT_LIMIT_BYTES);
    shrink(environments.chain(caches).collect(), limit, |candidate| candidate.remove(ctx));
}

/// Removes entries, given as (last use, bytes, entry), until they fit into `limit`. An entry that
/// could never fit goes first, so that it does not displace all others before it is removed too.
fn shrink<T>(mut entries: Vec<(u64, u64, T)>, limit: u64, mut remove: impl FnMut(&T) -> bool) {
    let mut total_bytes: u64 = entries.iter().map(|(_, bytes, _)| bytes).sum();
    entries.sort_by_key(|(used_ms, bytes, _)| (*bytes <= limit, *used_ms));
    for (_, bytes, entry) in entries {
        if total_bytes > limit && remove(&entry) {
            total_bytes -= bytes;
        }
    }
}

/// Evicts entries of all kinds to free space on the state directory's disk. `bytes_to_free` returns the
/// bytes still to be freed, if any. Blocks, possibly for a long time if the container engine hangs.
pub(crate) fn free_disk_space(ctx: &CacheContext, bytes_to_free: impl Fn() -> Option<u64>) {
    let state_device = file_system_device(&ctx.paths.root);
    let prune_files = |cutoff_ms: u64| {
        // Removing a file that a workspace shares frees no space, so measure again after each pass.
        while let Some(bytes) = bytes_to_free() {
            let keep_bytes = ctx.stores.files.bytes().saturating_sub(bytes);
            let dry_run = false;
            let (_usage, pruned_bytes) = ctx.stores.files.prune(cutoff_ms, keep_bytes, dry_run);
            if pruned_bytes == 0 {
                return;
            }
        }
    };

    for (used_ms, candidate) in
        idle_entries(ctx, |folder| file_system_device(folder) == state_device)
    {
        prune_files(used_ms);
        if bytes_to_free().is_none() {
            return;
        }
        candidate.remove(ctx);
    }
    prune_files(u64::MAX);
}

/// Returns the unused entries, other than files, whose store directory satisfies `includes_store`, least
/// recently used first, each with its last use in UTC ms.
fn idle_entries(
    ctx: &CacheContext,
    includes_store: impl Fn(&Path) -> bool,
) -> Vec<(u64, EvictionCandidate)> {
    let mut entries = Vec::new();
    if includes_store(ctx.stores.environments.folder()) {
        let idle = ctx.stores.environments.idle().into_iter();
        entries.extend(
            idle.map(|(last_used, key)| (epoch_ms(last_used), EvictionCandidate::Environment(key))),
        );
    }
    if includes_store(FrameworkCaches::new(&ctx.paths).folder()) {
        let with_sizes = false;
        let idle =
            frameworks::list(ctx, with_sizes).into_iter().filter(|cache| cache.held_by.is_empty());
        entries
            .extend(idle.map(|cache| (cache.used_ms, EvictionCandidate::Frameworks(cache.name))));
    }

    let engine = ctx.stores.containers.engine().ok();
    if engine.as_ref().and_then(|engine| engine.image_store()).is_some_and(includes_store) {
        let users_by_image = ctx.stores.images.users(ctx.registry.image_users());
        let pulled_images = ctx.stores.images.pullable_images().into_iter();
        let idle =
            pulled_images.filter(|(image, _)| !users_by_image.contains_key(&image.to_string()));
        entries.extend(idle.map(|(image, used_ms)| (used_ms, EvictionCandidate::Image(image))));
    }

    entries.sort_by_key(|(used_ms, _)| *used_ms);
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_limit_evicts_oversized_entries_and_then_the_least_recently_used() {
        let entries = vec![(4, 40, "new"), (1, 40, "in use"), (2, 40, "old"), (3, 101, "huge")];
        let mut removed = Vec::new();
        shrink(entries, 100, |name| {
            removed.extend((*name != "in use").then_some(*name));
            *name != "in use"
        });
        assert_eq!(removed, ["huge", "old"]);
    }
}
