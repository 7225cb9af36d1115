//! Chooses the packs that a collection deletes or rewrites.

use super::CollectionMode;
use crate::store::PackName;

/// A pack below this size is cheap to rewrite, and is merged with others like it.
const SMALL_PACK_BYTES: u64 = 4 << 20;
/// Small packs without garbage are merged once there are this many.
const SMALL_PACKS_MIN: usize = 8;
/// A scheduled collection rewrites a pack if at least one part in this many is garbage. It then
/// copies at most four bytes for each byte that it frees.
const GARBAGE_PARTS: u64 = 5;

/// How much of a pack is still needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PackUsage {
    pub(super) name: PackName,
    /// The file's size.
    pub(super) size: u64,
    /// Stored size of the needed chunks that the pack serves.
    pub(super) needed_bytes: u64,
    /// Stored size of all other chunks, including second copies.
    pub(super) garbage_bytes: u64,
}

/// Returns the packs to remove. Those that need no copying come first, and then the sparsest, so
/// that a full disk has room for the copies.
pub(super) fn packs_to_remove(
    packs: impl Iterator<Item = PackUsage>,
    mode: CollectionMode,
) -> Vec<PackUsage> {
    let is_small = |pack: &PackUsage| pack.size < SMALL_PACK_BYTES;
    let is_sparse = |pack: &PackUsage| {
        let is_worth_copying = mode != CollectionMode::Scheduled
            || is_small(pack)
            || pack.garbage_bytes * GARBAGE_PARTS >= pack.needed_bytes + pack.garbage_bytes;
        pack.needed_bytes == 0 || pack.garbage_bytes > 0 && is_worth_copying
    };

    let candidates = packs.filter(|pack| is_sparse(pack) || is_small(pack));
    let (mut chosen, dense): (Vec<_>, Vec<_>) = candidates.partition(is_sparse);
    chosen.sort_by_key(|pack| {
        let needs_copying = pack.needed_bytes > 0;
        let needed_permille = pack.needed_bytes * 1_000 / pack.size.max(1);
        (needs_copying, needed_permille, pack.name)
    });

    if dense.len() >= SMALL_PACKS_MIN {
        chosen.extend(dense);
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pack::PackId;

    fn pack(number: u64, needed_kib: u64, garbage_kib: u64) -> PackUsage {
        let name = PackName { id: PackId::for_pack_index(b""), generation: number };
        let (needed_bytes, garbage_bytes) = (needed_kib << 10, garbage_kib << 10);
        PackUsage { name, size: needed_bytes + garbage_bytes, needed_bytes, garbage_bytes }
    }

    fn chosen(packs: &[PackUsage], mode: CollectionMode) -> Vec<u64> {
        packs_to_remove(packs.iter().copied(), mode)
            .iter()
            .map(|pack| pack.name.generation)
            .collect()
    }

    #[test]
    fn scheduled_collection_leaves_mostly_live_packs_and_starts_with_dead_ones() {
        let packs =
            [pack(1, 16_000, 1), pack(2, 8_000, 2_000), pack(3, 0, 16_000), pack(4, 16_000, 0)];
        assert_eq!(chosen(&packs, CollectionMode::Scheduled), [3, 2]);
        assert_eq!(chosen(&packs, CollectionMode::Thorough), [3, 2, 1]);
    }

    #[test]
    fn small_packs_are_merged_only_when_there_are_many() {
        let packs: Vec<_> = (1..=8).map(|number| pack(number, 10, 0)).collect();
        assert_eq!(chosen(&packs[1..], CollectionMode::Thorough), [0_u64; 0]);
        assert_eq!(chosen(&packs, CollectionMode::Scheduled).len(), 8);
    }
}
