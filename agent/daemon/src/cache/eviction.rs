//! Automatic cache eviction. Entries are evicted when they exceed the age or size limit. Under disk
//! pressure, any unused entry is evicted, least recently used first.

use std::path::Path;

use runyard_runtime::clock;
use runyard_types::ImageRef;

use super::inventory::ms;
use super::{CacheContext, frameworks};
use crate::fault::chain;
use crate::host::file_system_device;
use crate::worker::FrameworkCaches;

/// An environment, framework cache or image. These are few and are evicted one by one; code and
/// input files are many and are pruned by size.
#[derive(Debug)]
enum EvictionCandidate {
    Environment(String),
    Frameworks(String),
    Image(ImageRef),
}

impl EvictionCandidate {
    /// Evicts the entry unless it is in use. Returns whether it was evicted.
    fn remove(&self, ctx: &CacheContext) -> bool {
        let stores = &ctx.stores;
        let removed = match self {
            Self::Environment(key) => {
                stores.environments.remove(key).map_err(|error| chain(&error))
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
        let before = clock::utc_ms().saturating_sub(age);
        let (_, bytes) = ctx.stores.files.prune(before, 0, false);
        if bytes > 0 {
            tracing::info!(bytes, "evicted unused code and input files");
        }
        let old = idle(ctx, |_| true).into_iter().take_while(|(used_ms, _)| *used_ms < before);
        for (_, one) in old {
            one.remove(ctx);
        }
    }
    let environments = ctx.stores.environments.list().into_iter();
    let environments =
        environments.map(|one| (ms(one.used), one.bytes, EvictionCandidate::Environment(one.key)));
    let caches = frameworks::list(ctx, true).into_iter();
    let caches =
        caches.map(|one| (one.used_ms, one.bytes, EvictionCandidate::Frameworks(one.name)));
    shrink(environments.chain(caches).collect(), ctx.bytes_max, |one| one.remove(ctx));
}

/// Removes entries, given as (last use, bytes, entry), until they fit into `limit`. An entry that
/// could never fit goes first, so that it does not displace all others before it is removed too.
fn shrink<T>(mut entries: Vec<(u64, u64, T)>, limit: u64, mut remove: impl FnMut(&T) -> bool) {
    let mut left: u64 = entries.iter().map(|(_, bytes, _)| bytes).sum();
    entries.sort_by_key(|(used_ms, bytes, _)| (*bytes <= limit, *used_ms));
    for (_, bytes, entry) in entries {
        if left > limit && remove(&entry) {
            left -= bytes;
        }
    }
}

/// Evicts entries of all kinds to free space on the state directory's disk. `missing` returns the
/// bytes still to be freed, if any. Blocks, possibly for a long time if the container engine hangs.
pub(crate) fn free_disk_space(ctx: &CacheContext, missing: impl Fn() -> Option<u64>) {
    let own = file_system_device(&ctx.paths.root);
    let files = |before: u64| {
        // Removing a file that a workspace shares frees no space, so measure again after each pass.
        while let Some(bytes) = missing() {
            let keep = ctx.stores.files.bytes().saturating_sub(bytes);
            if ctx.stores.files.prune(before, keep, false).1 == 0 {
                return;
            }
        }
    };
    for (used_ms, one) in idle(ctx, |folder| file_system_device(folder) == own) {
        files(used_ms);
        if missing().is_none() {
            return;
        }
        one.remove(ctx);
    }
    files(u64::MAX);
}

/// Returns the unused entries, other than files, whose store directory satisfies `is_meant`, least
/// recently used first, each with its last use in UTC ms.
fn idle(ctx: &CacheContext, is_meant: impl Fn(&Path) -> bool) -> Vec<(u64, EvictionCandidate)> {
    let mut all = Vec::new();
    if is_meant(ctx.stores.environments.folder()) {
        let idle = ctx.stores.environments.idle().into_iter();
        all.extend(idle.map(|(used, key)| (ms(used), EvictionCandidate::Environment(key))));
    }
    if is_meant(FrameworkCaches::of(&ctx.paths).folder()) {
        let idle = frameworks::list(ctx, false).into_iter().filter(|one| one.held_by.is_empty());
        all.extend(idle.map(|one| (one.used_ms, EvictionCandidate::Frameworks(one.name))));
    }
    let engine = ctx.stores.containers.engine().ok();
    if engine.as_ref().and_then(|engine| engine.store()).is_some_and(is_meant) {
        let users = ctx.registry.image_users();
        let used = ctx.stores.images.fetched().into_iter();
        let idle = used.filter(|(image, _)| !users.contains_key(&image.to_string()));
        all.extend(idle.map(|(image, used_ms)| (used_ms, EvictionCandidate::Image(image))));
    }
    all.sort_by_key(|(used_ms, _)| *used_ms);
    all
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
