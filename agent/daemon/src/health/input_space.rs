//! Measures the disk space that this node has for the inputs of further tasks.

use runyard_proto::agent::{InputSpace, WorkerName};

use crate::cache::CacheContext;
use crate::host::DiskUsage;

/// The free space is rounded down to this many significant bits, which is within 2%, so that not every
/// write causes a report.
const SIGNIFICANT_BITS: u32 = 7;

/// Returns `None` if the disk's usage cannot be read. Blocks.
pub(crate) fn measure_input_space(ctx: &CacheContext) -> Option<InputSpace> {
    // List the workers first, so that the measurement certainly includes their inputs.
    let counted_workers = ctx.registry.workers_with_large_inputs().into_iter().map(|key| {
        WorkerName { project: key.attempt.task.project.to_string(), key: key.to_string() }
    });
    let counted_workers = counted_workers.collect();
    let evictable_bytes = ctx.stores.files.idle_bytes();
    let disk = DiskUsage::measure(&ctx.paths.root)?;
    let free_bytes = disk.spare_bytes().saturating_add(evictable_bytes);

    let (sharing, engine) = (&ctx.stores.input_sharing, ctx.stores.containers.engine());
    let dropped_bits = (u64::BITS - free_bytes.leading_zeros()).saturating_sub(SIGNIFICANT_BITS);
    Some(InputSpace {
        free_bytes: free_bytes >> dropped_bits << dropped_bits,
        disk_bytes: disk.total_bytes(),
        processes_share: sharing.method_for_processes().is_some(),
        containers_share: engine.is_ok_and(|it| sharing.method_for_containers(&it).is_some()),
        needs_overlay: sharing.needs_overlay(),
        counted_workers,
    })
}
