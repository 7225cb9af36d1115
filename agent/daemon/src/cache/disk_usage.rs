//! Disk usage report: names the largest consumers of a full disk.

use std::path::PathBuf;

use runyard_runtime::environment::bytes_on_disk;
use runyard_types::ByteSize;

use super::CacheContext;
use crate::host::{file_system_device, used_bytes};
use crate::worker::FrameworkCaches;

/// Maximum number of consumers listed.
const LISTED_MAX: usize = 5;

/// Describes the largest consumers of the disk that holds the state directory. Walks every worker
/// directory.
pub(crate) fn largest_disk_users(ctx: &CacheContext) -> String {
    let size = |folders: [PathBuf; 2]| folders.iter().map(|folder| bytes_on_disk(folder)).sum();
    let workers = ctx.registry.directories(&ctx.paths).into_iter();
    let mut sizes: Vec<(String, u64)> =
        workers.map(|(worker, folders)| (worker, size(folders))).collect();
    sizes.push(("the code and input cache".into(), ctx.stores.files.bytes()));
    let frameworks = bytes_on_disk(FrameworkCaches::new(&ctx.paths).folder());
    sizes.push(("Hugging Face, PyTorch and Triton caches".into(), frameworks));

    let state_device = file_system_device(&ctx.paths.root);
    let environments = ctx.stores.environments.folder();
    if file_system_device(environments) == state_device {
        sizes.push(("Python environments".into(), bytes_on_disk(environments)));
    }
    if let Ok(engine) = ctx.stores.containers.engine()
        && engine.image_store().and_then(file_system_device) == state_device
    {
        // Layers shared by several images count for each. The figure is only a hint for pruning.
        let (images, _engine_responds) = ctx.stores.images.list_present(&engine);
        let bytes = images.iter().map(|image| image.bytes).sum();
        sizes.push(("stage container images".into(), bytes));
    }

    describe_largest(sizes, used_bytes(&ctx.paths.root).unwrap_or(0))
}

fn describe_largest(mut sizes: Vec<(String, u64)>, used_total: u64) -> String {
    let runyard_bytes: u64 = sizes.iter().map(|(_, bytes)| bytes).sum();
    sizes.push(("non-Runyard files".into(), used_total.saturating_sub(runyard_bytes)));

    sizes.retain(|(_, bytes)| *bytes > 0);
    sizes.sort_by(|(a_owner, a_bytes), (b_owner, b_bytes)| {
        b_bytes.cmp(a_bytes).then_with(|| a_owner.cmp(b_owner))
    });
    sizes.truncate(LISTED_MAX);

    let descriptions =
        sizes.iter().map(|(owner, bytes)| format!("{} by {owner}", ByteSize(*bytes)));
    descriptions.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn f34_disk_usage_report_names_five_largest_consumers() {
        let gib = |count: u64| count << 30;
        let all = [("a", 1), ("b", 7), ("c", 0), ("d", 2), ("e", 3), ("g", 4)];
        let all = all.map(|(name, size)| (name.to_owned(), gib(size))).to_vec();
        let named = describe_largest(all, gib(30));
        let order =
            ["non-Runyard files", "by b", "by g", "by e", "by d"].map(|name| named.find(name));
        assert!(order.iter().all(Option::is_some) && order.is_sorted(), "{named}");
        assert!(!named.contains("by a") && !named.contains("by c"), "{named}");
        // Files written during the scan can make the sum exceed the measured usage.
        assert_eq!(describe_largest(vec![("x".into(), gib(2))], gib(1)).matches(" by ").count(), 1);
    }
}
