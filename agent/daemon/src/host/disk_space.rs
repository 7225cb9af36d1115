//! Free space on a file system, and how much of it new work needs.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::sys::statvfs::statvfs;
use runyard_types::ByteSize;

/// The free bytes and inodes needed for a workspace, a log spool and a result. A small disk needs
/// only `1 / SMALL_DISK_DIVISOR` of its capacity.
const FREE_BYTES_MIN: u64 = 256 << 20;
const FREE_INODES_MIN: u64 = 10_000;
const SMALL_DISK_DIVISOR: u64 = 20;

/// Returns the device number of the file system that holds `dir`.
pub(crate) fn file_system_device(dir: &Path) -> Option<u64> {
    dir.metadata().map(|meta| meta.dev()).ok()
}

/// Returns the bytes in use on the file system that holds `dir`.
pub(crate) fn used_bytes(dir: &Path) -> Option<u64> {
    let (total, available) = DiskUsage::measure(dir)?.bytes;
    Some(total.saturating_sub(available))
}

/// Returns the free bytes on the file system that holds `dir`.
pub(crate) fn free_bytes(dir: &Path) -> Option<u64> {
    let (_, available) = DiskUsage::measure(dir)?.bytes;
    Some(available)
}

/// A file system's bytes and inodes, each as (total, available).
#[derive(Debug, Clone, Copy)]
pub(crate) struct DiskUsage {
    bytes: (u64, u64),
    inodes: (u64, u64),
}

impl DiskUsage {
    pub(crate) fn measure(dir: &Path) -> Option<Self> {
        let disk = statvfs(dir).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        Some(Self {
            bytes: (bytes(disk.blocks()), bytes(disk.blocks_available())),
            inodes: (disk.files(), disk.files_available()),
        })
    }

    /// Returns the bytes and inodes that must be free. A disk that was short needs twice as much,
    /// so that the state does not flap with every file.
    fn required_free(&self, was_short: bool) -> (u64, u64) {
        let factor = if was_short { 2 } else { 1 };
        let ((total_bytes, _), (total_inodes, _)) = (self.bytes, self.inodes);
        (
            FREE_BYTES_MIN.min(total_bytes / SMALL_DISK_DIVISOR) * factor,
            FREE_INODES_MIN.min(total_inodes / SMALL_DISK_DIVISOR) * factor,
        )
    }

    pub(crate) fn total_bytes(&self) -> u64 {
        self.bytes.0
    }

    /// Returns the bytes that can be written without causing a shortage.
    pub(crate) fn spare_bytes(&self) -> u64 {
        let (needed_bytes, _) = self.required_free(/* was_short */ false);
        let (_, available_bytes) = self.bytes;
        available_bytes.saturating_sub(needed_bytes)
    }

    /// Returns the bytes to free before a shortage ends: 1 if only inodes are lacking, `None` if
    /// nothing is.
    pub(crate) fn bytes_to_free(&self) -> Option<u64> {
        let was_short = true;
        self.shortage_message(was_short)?;
        let (needed_bytes, _) = self.required_free(was_short);
        let (_, available_bytes) = self.bytes;
        Some(needed_bytes.saturating_sub(available_bytes).max(1))
    }

    /// Returns whether `bytes` in `inodes` files are the main cause of this shortage: at least half of
    /// what the disk has lost since `before`.
    pub(crate) fn is_filled_by(&self, bytes: u64, inodes: u64, before: Self) -> bool {
        let (needed_bytes, needed_inodes) = self.required_free(/* was_short */ false);
        let (taken, free, needed, free_before) = if self.bytes.1 < needed_bytes {
            (bytes, self.bytes.1, needed_bytes, before.bytes.1)
        } else {
            (inodes, self.inodes.1, needed_inodes, before.inodes.1)
        };

        free_before >= needed && taken >= free_before.saturating_sub(free) / 2
    }

    pub(crate) fn shortage_message(&self, was_short: bool) -> Option<String> {
        let (_, bytes) = self.bytes;
        let (total_inodes, inodes) = self.inodes;
        let (needed_bytes, needed_inodes) = self.required_free(was_short);

        if bytes < needed_bytes {
            Some(format!("{} free, {} needed", ByteSize(bytes), ByteSize(needed_bytes)))
        // File systems that allocate inodes dynamically report 0 of 0.
        } else if total_inodes > 0 && inodes < needed_inodes {
            Some(format!("{inodes} inodes free, {needed_inodes} needed"))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_fill_a_disk_if_they_took_most_of_what_was_free() {
        const GIB: u64 = 1 << 30;
        let disk = |free, inodes| DiskUsage { bytes: (1 << 40, free), inodes: (1_000_000, inodes) };
        let (before, full) = (disk(100 * GIB, 500_000), disk(0, 500_000));

        assert!(full.is_filled_by(90 * GIB, 1, before));
        assert!(!full.is_filled_by(10 * GIB, 1, before));
        assert!(!full.is_filled_by(4_096, 1, full), "it was full already");
        assert!(disk(GIB, 0).is_filled_by(0, 400_000, before));
        assert!(!disk(GIB, 0).is_filled_by(99 * GIB, 10, before));
    }

    #[test]
    fn disk_pressure_covers_bytes_and_inodes_with_hysteresis() {
        let disk = |free, inodes| DiskUsage { bytes: (1 << 40, free), inodes: (1_000_000, inodes) };
        assert_eq!(disk(FREE_BYTES_MIN, FREE_INODES_MIN).shortage_message(false), None);
        assert!(
            disk(FREE_BYTES_MIN, FREE_INODES_MIN).shortage_message(true).is_some(),
            "not at once"
        );
        assert_eq!(disk(2 * FREE_BYTES_MIN, 2 * FREE_INODES_MIN).shortage_message(true), None);
        assert_eq!(disk(2 * FREE_BYTES_MIN, 2 * FREE_INODES_MIN).bytes_to_free(), None);
        assert_eq!(disk(FREE_BYTES_MIN, 2 * FREE_INODES_MIN).bytes_to_free(), Some(FREE_BYTES_MIN));
        assert_eq!(
            disk(2 * FREE_BYTES_MIN, FREE_INODES_MIN).bytes_to_free(),
            Some(1),
            "any file is an inode"
        );
        let message =
            disk(FREE_BYTES_MIN - 1, FREE_INODES_MIN).shortage_message(false).expect("short");
        assert!(message.contains("needed") && !message.contains("inodes"), "{message}");
        let message = disk(FREE_BYTES_MIN, 7).shortage_message(false).expect("short");
        assert_eq!(message, "7 inodes free, 10000 needed");
        let small = DiskUsage { bytes: (64 << 20, 60 << 20), inodes: (0, 0) };
        assert_eq!(small.shortage_message(true), None, "a part of a small disk will do");
        assert!(DiskUsage { bytes: (64 << 20, 0), ..small }.shortage_message(false).is_some());
    }
}
