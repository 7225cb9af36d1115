//! Reads every pack of a project, to find the missing and corrupt ones.

use std::collections::{BTreeSet, HashMap, HashSet};

use bytes::Bytes;
use runyard_types::{Digest, ProjectName};

use super::compaction::verified_chunk;
use super::inventory::index_pages;
use crate::pack::verify_pack;
use crate::store::index::ChunkFile;
use crate::store::project::{ProjectStore, build_packs};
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
    pub reason: String,
    /// The chunks that can no longer be read from this pack, and that no other pack serves.
    pub lost_chunks: Vec<Digest>,
}

impl BlobStore {
    /// Reads and verifies every byte of the project's packs. Changes nothing. Blocks.
    ///
    /// # Errors
    /// Fails if a pack is temporarily unreadable.
    pub fn verify_packs(&self, project: &ProjectName) -> Result<PackAudit, StoreError> {
        let mut audit = PackAudit::default();
        let Some(project) = self.existing_project(project) else { return Ok(audit) };
        self.check_reachable()?;

        let mut packs = project.index.packs();
        // A pack that was corrupt when this process became the writer is stored but not indexed.
        let listed = project.list_pack_files()?.into_iter().map(|file| file.name);
        packs.extend(listed.filter(|pack| !project.index.knows_pack(*pack)));
        packs.sort_unstable();
        packs.dedup();

        // For each faulty pack, its position in the problems and the chunks that are still intact.
        let mut faulty = HashMap::new();
        for pack in packs {
            let (reason, intact) = match project.read_pack(pack)? {
                // Garbage collection has removed it in the meantime.
                None if !project.index.knows_pack(pack) => continue,
                None => (Some("it is missing".to_owned()), HashSet::new()),
                Some(bytes) => {
                    audit.bytes += bytes.len() as u64;
                    match verify_pack(&bytes, pack.id) {
                        Ok(_) => (None, HashSet::new()),
                        Err(reason) => {
                            (Some(reason.to_string()), intact_chunks(&project, pack, &bytes)?)
                        }
                    }
                }
            };

            audit.packs += 1;
            if let Some(reason) = reason {
                let chunks = forgotten_chunks(&project, pack, &intact)?;
                faulty.insert(ChunkFile::Pack(pack), (audit.problems.len(), intact));
                audit.problems.push(PackProblem {
                    pack: pack.to_string(),
                    reason,
                    lost_chunks: chunks,
                });
            }
        }

        if faulty.is_empty() {
            return Ok(audit);
        }
        for page in index_pages(&project) {
            for (id, file, ..) in page? {
                if let Some((problem_index, _)) =
                    faulty.get(&file).filter(|(_, intact)| !intact.contains(&id))
                {
                    audit.problems[*problem_index].lost_chunks.push(id);
                }
            }
        }
        Ok(audit)
    }

    /// Removes the chunks that `audit` found lost from the index, as a failed read does, so that an
    /// upload no longer skips them. A chunk with a second copy is served from there. Blocks.
    ///
    /// The intact chunks of a pack whose own index is corrupt are copied to a new pack, because a
    /// rebuild of the chunk index would not find them.
    ///
    /// # Errors
    /// Fails, and removes nothing, if a pack is temporarily unreadable or cannot be written.
    pub fn unindex_lost_chunks(
        &self,
        project: &ProjectName,
        audit: &PackAudit,
    ) -> Result<(), StoreError> {
        let Some(project) = self.existing_project(project) else { return Ok(()) };

        let mut lost_chunks = HashMap::new();
        let mut missing_packs = BTreeSet::new();
        for problem in &audit.problems {
            let Some(pack) = PackName::parse(&problem.pack) else { continue };
            // The damage may have happened in transit, or been repaired since.
            let bytes = project.read_pack(pack)?;
            missing_packs.extend(bytes.is_none().then_some(pack));
            let bytes = bytes.unwrap_or_default();
            let mut readable = Vec::new();
            for id in &problem.lost_chunks {
                let location =
                    project.locate(id)?.filter(|(file, _)| *file == ChunkFile::Pack(pack));
                match location.map(|(_, entry)| verified_chunk(&bytes, &entry)) {
                    Some(Some(chunk)) => readable.push(chunk),
                    Some(None) => _ = lost_chunks.insert(*id, pack),
                    None => {}
                }
            }

            if project.read_pack_index(pack)?.is_err() {
                build_packs(&readable, |copy| {
                    let (_, writer) = self.project_and_writer(&project.name)?;
                    project.index_written_pack(project.write_pack(&writer, copy)?, &copy.entries);
                    Ok(())
                })?;
            }
        }

        for (id, pack) in lost_chunks {
            project.index.remove_corrupt_chunk(&id, ChunkFile::Pack(pack));
        }
        project.drop_packs(&missing_packs);
        Ok(())
    }
}

/// Returns the chunks of a faulty pack that are not `intact` and have already left the index.
fn forgotten_chunks(
    project: &ProjectStore,
    pack: PackName,
    intact: &HashSet<Digest>,
) -> Result<Vec<Digest>, StoreError> {
    let entries = project.read_pack_index(pack)?.unwrap_or_default();
    let ids = entries.iter().map(|entry| entry.id).filter(|id| !intact.contains(id));
    let ids: Vec<Digest> = ids.collect();
    let found = project.index.peek_all(&ids)?;
    Ok(ids.into_iter().zip(found).filter_map(|(id, found)| found.is_none().then_some(id)).collect())
}

/// Returns the chunks of a corrupt pack that still verify. If its index is corrupt, the next writer
/// will find none.
fn intact_chunks(
    project: &ProjectStore,
    pack: PackName,
    bytes: &Bytes,
) -> Result<HashSet<Digest>, StoreError> {
    let entries = project.read_pack_index(pack)?.unwrap_or_default();
    Ok(entries.iter().filter_map(|entry| Some(verified_chunk(bytes, entry)?.id)).collect())
}
