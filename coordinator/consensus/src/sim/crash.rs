//! Simulates which unsynced data survives a power failure.

use std::collections::{BTreeMap, BTreeSet};

use super::file_system::{PendingWrite, SimFile, SimFileSystem, write_into};
use crate::log::sector::SECTOR_BYTES;

/// What survives a simulated power failure. Unsynced writes are ordered by when they were made,
/// across all files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CrashMode {
    /// No unsynced data or directory changes survive.
    KeepNothing,
    /// Everything survives, as after a `kill -9` of the process.
    KeepAll,
    /// All directory changes survive, and the given number of leading unsynced bytes.
    Bytes(usize),
    /// All directory changes survive, and the unsynced sectors whose bit is set (lowest bit first).
    Sectors(u64),
    /// Each sector and each directory change survives or not, at random from the seed.
    Seeded(u64),
}

/// Splits a write at sector boundaries, as a disk does.
pub(super) fn split_at_sectors(write: &PendingWrite) -> impl Iterator<Item = (usize, &[u8])> {
    let mut position = 0;
    std::iter::from_fn(move || {
        let rest = write.bytes.get(position..).filter(|rest| !rest.is_empty())?;
        let offset = write.offset + position;
        let count = (SECTOR_BYTES - offset % SECTOR_BYTES).min(rest.len());
        position += count;
        Some((offset, &rest[..count]))
    })
}

pub(super) fn simulate_crash(fs: &SimFileSystem, mode: &CrashMode) -> SimFileSystem {
    let mut rng = CrashRng(match mode {
        CrashMode::Seeded(seed) => *seed,
        _ => 0,
    });
    let mut names = fs.durable_names.clone();
    for op in &fs.name_ops {
        let survives = match mode {
            CrashMode::KeepNothing => false,
            CrashMode::Seeded(_) => rng.flip_coin(),
            CrashMode::KeepAll | CrashMode::Bytes(_) | CrashMode::Sectors(_) => true,
        };
        if survives {
            op.apply(&mut names);
        }
    }

    let mut contents: BTreeMap<u64, Vec<u8>> =
        fs.files.iter().map(|(id, file)| (*id, file.durable.clone())).collect();
    let mut writes: Vec<(u64, &PendingWrite)> = fs
        .files
        .iter()
        .flat_map(|(id, file)| file.pending.iter().map(move |write| (*id, write)))
        .collect();
    writes.sort_by_key(|(_, write)| write.order);

    let mut bytes_seen = 0_usize;
    let mut sector = 0_u32;
    for (id, write) in writes {
        let file = contents.get_mut(&id).expect("both maps contain the same files");
        for (offset, piece) in split_at_sectors(write) {
            let surviving_bytes = match mode {
                CrashMode::KeepNothing => 0,
                CrashMode::KeepAll => piece.len(),
                CrashMode::Bytes(count) => count.saturating_sub(bytes_seen).min(piece.len()),
                CrashMode::Sectors(mask) if sector < 64 && mask >> sector & 1 == 1 => piece.len(),
                CrashMode::Sectors(_) => 0,
                CrashMode::Seeded(_) => piece.len() * usize::from(rng.flip_coin()),
            };
            if surviving_bytes > 0 {
                write_into(file, offset, &piece[..surviving_bytes]);
            }
            bytes_seen += piece.len();
            sector += 1;
        }
    }

    file_system_after_crash(fs, names, contents)
}

fn file_system_after_crash(
    fs: &SimFileSystem,
    names: BTreeMap<std::path::PathBuf, u64>,
    mut contents: BTreeMap<u64, Vec<u8>>,
) -> SimFileSystem {
    let linked_ids: BTreeSet<u64> = names.values().copied().collect();
    contents.retain(|id, _| linked_ids.contains(id));
    let files = contents
        .into_iter()
        .map(|(id, durable)| {
            let current = durable.clone();
            (id, SimFile { durable, current, pending: Vec::new() })
        })
        .collect();

    SimFileSystem {
        files,
        durable_names: names.clone(),
        names,
        dirs: fs.dirs.clone(),
        capacity: fs.capacity,
        next_file: fs.next_file,
        next_write: fs.next_write,
        ..SimFileSystem::default()
    }
}

/// SplitMix64 (Steele, Lea, Flood 2014). Random enough to choose what survives, and identical on
/// all platforms.
struct CrashRng(u64);

impl CrashRng {
    fn flip_coin(&mut self) -> bool {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) & 1 == 1
    }
}
