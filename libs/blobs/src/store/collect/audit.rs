//! Reads every pack of a project, to find the missing and corrupt ones.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use runyard_types::{Digest, ProjectName};

use super::compaction::chunk_of;
use super::read_index;
use crate::pack::verify_pack;
use crate::store::index::ChunkFile;
use crate::store::project::ProjectStore;
use crate::store::{BlobStore, PackName, StoreError};

/// The result of verifying a project's packs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PackAudit {
    /// The number of packs that were checked.
    pub packs: u64,
    /// The number of bytes that were read.
    pub bytes: u64,
    pub problems: Vec<PackProblem>,
}

/// A pack that is missing or corrupt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackProblem {
    /// The pack's physical name.
    pub pack: String,
    pub why: String,
    /// The chunks that the store serves from this pack and that can no longer be read from it.
    pub chunks: Vec<Digest>,
}

impl BlobStore {
    /// Reads and verifies every byte of the project's packs. Changes nothing. Blocks.
    ///
    /// # Errors
    /// Fails if a pack is temporarily unreadable.
    pub fn verify_packs(&self, project: &ProjectName) -> Result<PackAudit, StoreError> {
        let mut audit = PackAudit::default();
        let Some(project) = self.existing(project) else { return Ok(audit) };
        self.reach()?;
        let mut packs: BTreeSet<PackName> = read_index(&project).packs().collect();
        let listed: BTreeSet<_> = project.list_pack_files()?.iter().map(|file| file.name).collect();
        // A pack that was corrupt at the takeover is stored but not indexed.
        packs.extend(&listed);
        // For each faulty pack, its position in the problems and the chunks that are still intact.
        let mut faulty = HashMap::new();
        for pack in packs {
            let (why, intact) = match project.read_pack(pack)? {
                // Collection has removed it in the meantime.
                None if !read_index(&project).knows_pack(pack) => continue,
                None => (Some("it is missing".to_owned()), HashSet::new()),
                Some(bytes) => {
                    audit.bytes += bytes.len() as u64;
                    match verify_pack(&bytes, pack.id) {
                        Ok(_) => (None, HashSet::new()),
                        Err(why) => (Some(why.to_string()), intact_chunks(&project, pack, &bytes)?),
                    }
                }
            };
            audit.packs += 1;
            if let Some(why) = why {
                faulty.insert(ChunkFile::Pack(pack), (audit.problems.len(), intact));
                audit.problems.push(PackProblem {
                    pack: pack.to_string(),
                    why,
                    chunks: Vec::new(),
                });
            }
        }
        if !faulty.is_empty() {
            for (id, file, ..) in read_index(&project).chunks() {
                if let Some((at, _)) = faulty.get(&file).filter(|(_, intact)| !intact.contains(id))
                {
                    audit.problems[*at].chunks.push(*id);
                }
            }
        }
        Ok(audit)
    }
}

/// Returns the chunks of a corrupt pack that still verify. If its index is corrupt, the next writer
/// will find none.
fn intact_chunks(
    project: &ProjectStore,
    pack: PackName,
    bytes: &Bytes,
) -> Result<HashSet<Digest>, StoreError> {
    let entries = project.read_pack_index(pack)?.unwrap_or_default();
    Ok(entries.iter().filter_map(|entry| Some(chunk_of(bytes, entry)?.id)).collect())
}
