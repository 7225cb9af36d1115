//! Automatic cache eviction. Entries are evicted when they exceed the age or size limit. Under disk
//! pressure, any unused entry is evicted, least recently used first.

use std::path::Path;

use runyard_runtime::clock;
use runyard_types::ImageRef;

use super::CacheContext;
use super::inventory::ms;
use crate::fault::chain;
use crate::host::file_system_device;
use crate::stores::LocalStores;

/// An unused environment or image. These are few and are evicted one by one; code and input files
/// are many and are pruned by size.
#[derive(Debug)]
enum EvictionCandidate {
    Environment(String),
    Image(ImageRef),
}

impl EvictionCandidate {
    /// Evicts the entry, unless it has come into use since it was listed.
    fn remove(&self, stores: &LocalStores) {
        let removed = match self {
            Self::Environment(key) => {
                stores.environments.remove(key).map_err(|error| chain(&error))
            }
            Self::Image(image) => match stores.containers.engine() {
                Ok(engine) => stores.images.remove(&engine, image),
                Err(_) => Ok(false),
            },
        };
        match removed {
            Ok(true) => tracing::info!(what = ?self, "evicted unused cache entry"),
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(what = ?self, error, "failed to evict cache entry; trying the next one")
            }
        }
    }
}

/// Evicts entries older than the age limit, and Python environments over the size limit. Blocks.
pub(crate) fn enforce_limits(ctx: &CacheContext) {
    if let Some(age) = ctx.age_max {
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let before = clock::utc_ms().saturating_sub(age);
        let (_, bytes) = ctx.stores.files.prune(before, 0, false);
        if bytes > 0 {
            tracing::info!(bytes, "evicted unused code and input files");
        }
        let old = idle(ctx, |_| true).into_iter().take_while(|(used_ms, _)| *used_ms < before);
        old.for_each(|(_, one)| one.remove(&ctx.stores));
    }
    let evicted = ctx.stores.environments.evict(ctx.bytes_max);
    if !evicted.keys.is_empty() {
        tracing::info!(
            environments = evicted.keys.len(),
            freed_bytes = evicted.freed_bytes,
            left_bytes = evicted.left_bytes,
            "evicted unused Python environments"
        );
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
        one.remove(&ctx.stores);
    }
    files(u64::MAX);
}

/// Returns the unused environments and images whose store directory satisfies `is_meant`, least
/// recently used first, each with its last use in UTC ms.
fn idle(ctx: &CacheContext, is_meant: impl Fn(&Path) -> bool) -> Vec<(u64, EvictionCandidate)> {
    let mut all = Vec::new();
    if is_meant(ctx.stores.environments.folder()) {
        let idle = ctx.stores.environments.idle().into_iter();
        all.extend(idle.map(|(used, key)| (ms(used), EvictionCandidate::Environment(key))));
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
