//! The physical names of packs.
//!
//! A deletion can take effect long after it was requested: its process may be paused, or the
//! request delayed. If the same pack were stored again under the same name, that deletion would
//! remove live data. Wherever packs can be deleted, each write therefore gets a new name.

use std::fmt;
use std::hash::{BuildHasher as _, RandomState};
use std::time::SystemTime;

use crate::pack::PackId;

const PACK_SUFFIX: &str = ".pack";
const MARKER_SUFFIX: &str = ".verified";
/// The bit of a generation that is set if a client uploaded the file directly.
const DIRECT_FLAG: u64 = 1 << 63;

/// The name of one stored copy of a pack: `ID` or `ID-GENERATION`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PackName {
    pub id: PackId,
    /// Distinguishes copies of the same pack. Zero is the only name that release 0.1 reads.
    pub generation: u64,
}

/// A stored pack, as found by a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackFile {
    pub name: PackName,
    /// Size in bytes.
    pub size: u64,
    /// When the file was written, by the clock of the file or object server.
    pub modified: SystemTime,
}

/// The packs and markers in a directory, without their names as text, which take far more memory.
#[derive(Debug, Default)]
pub(super) struct PackListing {
    packs: Vec<PackFile>,
    markers: Vec<PackFile>,
}

impl PackListing {
    /// Adds a file, if it is a pack or a marker.
    pub(super) fn add(&mut self, file_name: &str, size: u64, modified: SystemTime) {
        let file = |name| PackFile { name, size, modified };
        self.packs.extend(PackName::from_file_name(file_name).map(file));
        self.markers.extend(PackName::from_marker_name(file_name).map(file));
    }

    pub(super) fn append(&mut self, other: Self) {
        self.packs.extend(other.packs);
        self.markers.extend(other.markers);
    }

    /// Returns the packs that are part of the store, sorted by name. Also returns the direct uploads
    /// without a marker and the markers without a pack, each with the name of its file.
    pub(super) fn pair(self) -> (Vec<PackFile>, Vec<(String, PackFile)>) {
        let Self { mut packs, mut markers } = self;
        for files in [&mut packs, &mut markers] {
            files.sort_unstable_by_key(|file| file.name);
            files.dedup_by_key(|file| file.name);
        }
        let is_unpaired = |file: &PackFile, others: &[PackFile]| {
            file.name.is_direct_upload()
                && others.binary_search_by_key(&file.name, |other| other.name).is_err()
        };

        let unverified = packs.extract_if(.., |pack| is_unpaired(pack, &markers));
        let mut unpaired: Vec<_> = unverified.map(|pack| (pack.name.file_name(), pack)).collect();
        markers.retain(|marker| is_unpaired(marker, &packs));
        unpaired.extend(markers.iter().map(|marker| (marker.name.verified_marker_name(), *marker)));
        (packs, unpaired)
    }
}

impl PackName {
    /// Returns the name that consists of the ID alone.
    pub const fn plain(id: PackId) -> Self {
        Self { id, generation: 0 }
    }

    /// Returns a name that has never been used.
    pub(super) fn unique(id: PackId) -> Self {
        Self { id, generation: (random_number() & !DIRECT_FLAG).max(1) }
    }

    /// Returns an unused name for a direct upload.
    pub(super) fn unique_direct(id: PackId) -> Self {
        Self { id, generation: random_number() | DIRECT_FLAG }
    }

    /// Returns whether a client wrote the file. It is then part of the store only while its
    /// [marker](Self::verified_marker_name) exists.
    pub(super) fn is_direct_upload(self) -> bool {
        self.generation & DIRECT_FLAG != 0
    }

    /// Parses the output of `Display`.
    pub fn parse(text: &str) -> Option<Self> {
        let Some((id, generation)) = text.split_once('-') else {
            return PackId::parse(text).map(Self::plain);
        };
        let is_canonical = (id.len(), generation.len()) == (64, 16)
            && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'-'));
        let generation = u64::from_str_radix(generation, 16).ok()?;
        (is_canonical && generation != 0).then_some(Self { id: PackId::parse(id)?, generation })
    }

    pub(super) fn file_name(self) -> String {
        format!("{self}{PACK_SUFFIX}")
    }

    pub(super) fn from_file_name(file_name: &str) -> Option<Self> {
        Self::parse(file_name.strip_suffix(PACK_SUFFIX)?)
    }

    /// Returns the name of the empty file that records that a direct upload was verified.
    pub(super) fn verified_marker_name(self) -> String {
        format!("{self}{MARKER_SUFFIX}")
    }

    pub(super) fn from_marker_name(file_name: &str) -> Option<Self> {
        Self::parse(file_name.strip_suffix(MARKER_SUFFIX)?)
    }
}

impl fmt::Display for PackName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.generation {
            0 => self.id.fmt(f),
            generation => write!(f, "{}-{generation:016x}", self.id),
        }
    }
}

/// Returns a number that differs between calls and between processes. Every `RandomState` has its
/// own keys, seeded by the operating system.
pub(super) fn random_number() -> u64 {
    RandomState::new().hash_one(SystemTime::now())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pack_names_round_trip_and_have_one_spelling() {
        let id = PackId::for_pack_index(b"index");
        assert_eq!(PackName::plain(id).file_name(), format!("{id}.pack"));
        for name in [PackName::plain(id), PackName::unique(id), PackName::unique_direct(id)] {
            assert_eq!(PackName::from_file_name(&name.file_name()), Some(name));
            assert_eq!(PackName::from_file_name(&name.verified_marker_name()), None);
        }
        assert_ne!(PackName::unique(id), PackName::unique(id));
        assert!(
            PackName::unique_direct(id).is_direct_upload()
                && !PackName::unique(id).is_direct_upload()
        );
        for generation in ["0000000000000000", "1", "00000000000000AB", ""] {
            assert_eq!(PackName::parse(&format!("{id}-{generation}")), None, "{generation}");
        }
    }
}
