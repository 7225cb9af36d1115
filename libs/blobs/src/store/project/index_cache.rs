//! Local copies of the indexes of packs in a bucket, so that a restart needs no request per pack.
//!
//! A file is named by its pack's ID, which is the digest of its contents. Nothing is synced and
//! every failure is ignored: a copy that is missing or does not match is fetched again.

use std::collections::HashSet;
use std::path::PathBuf;

use fs_err as fs;

use crate::pack::{PackEntry, PackId, decode_index, encode_index};
use crate::store::PackName;
use crate::store::durable::list;

#[derive(Debug)]
pub(super) struct PackIndexCache {
    pub(super) dir: PathBuf,
}

impl PackIndexCache {
    pub(super) fn get(&self, id: PackId) -> Option<Vec<PackEntry>> {
        let index = fs::read(self.dir.join(id.to_string())).ok()?;
        (PackId::for_pack_index(&index) == id).then(|| decode_index(&index).ok())?
    }

    pub(super) fn put(&self, id: PackId, entries: &[PackEntry]) {
        let write = || fs::write(self.dir.join(id.to_string()), encode_index(entries));
        let _ = write().or_else(|_| fs::create_dir_all(&self.dir).and_then(|()| write()));
    }

    /// Removes the indexes of all packs except `listed`.
    pub(super) fn retain(&self, listed: &[PackName]) {
        let listed_ids: HashSet<PackId> = listed.iter().map(|pack| pack.id).collect();
        for (name, path) in list(&self.dir).unwrap_or_default() {
            if !PackId::parse(&name).is_some_and(|id| listed_ids.contains(&id)) {
                let _ = fs::remove_file(path);
            }
        }
    }
}
