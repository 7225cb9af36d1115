//! Keeps the first worker's training state apart from the other workers' files under `from: first`.
//!
//! A file is that state if the first worker has written its path. So is another step of a series that
//! both workers write, which shows in their having written one path of that shape. A file that the first
//! worker only restored, after the gang changed its size, can belong to any rank.

use std::collections::BTreeSet;

use super::manifest::{FolderManifest, ancestors};
use super::names::{self, FileRole, parent, path_shape};

/// Removes from `part` its versions of the state in the part `first`, so that they are not uploaded.
pub(super) fn omit_state(part: &mut FolderManifest, first: &FolderManifest) {
    let state = first.files.keys().filter(|path| !first.copies.contains(*path));
    let first: BTreeSet<&str> = state.flat_map(|path| ancestors(path)).collect();
    let written = part.files.keys().filter(|path| !part.copies.contains(*path));
    let entries = written.chain(part.removed.keys()).flat_map(|path| ancestors(path));
    part.shared_shapes.extend(entries.filter(|path| first.contains(path)).map(path_shape));

    // Each worker continues its own log.
    part.files.retain(|path, _| {
        names::role(path, false) == FileRole::Log
            || !(first.contains(path.as_str()) || part.shared_shapes.contains(&path_shape(path)))
    });
    part.copies.retain(|path| part.files.contains_key(path));
}

/// Reduces the other workers' `parts` to what one worker restores beside the first worker's. `is_own`
/// says whether it continues the work of a rank.
pub(super) fn keep_own_files(parts: &mut [(String, FolderManifest)], is_own: impl Fn(u32) -> bool) {
    let (others, first): (Vec<_>, Vec<_>) =
        parts.iter_mut().map(|(_, part)| part).partition(|part| part.omits_state);
    let Some(first) = first.first() else { return };

    for part in others {
        // The worker may have saved its part before it knew this one of the first worker.
        omit_state(part, first);
        // With a directory of a later step, it would resume from another step than the first worker.
        let is_other_step =
            |dir: &str| part.shared_shapes.contains(&path_shape(dir)) && !first.dirs.contains(dir);
        let is_restored = is_own(part.outputs.rank);
        part.files.retain(|path, _| is_restored && !ancestors(parent(path)).any(is_other_step));
        part.links.retain(|path, _| !first.links.contains_key(path));
        part.removed.clear();
        part.dirs.clear();
        part.normalize();
    }
}

#[cfg(test)]
mod tests {
    use super::super::manifest::FileVersion;
    use super::*;

    /// Higher ranks have newer files.
    fn part(rank: u32, paths: &str) -> FolderManifest {
        let version = FileVersion { size: 1, modified_ns: i64::from(rank) };
        let files = paths.split(' ').map(|path| (path.to_owned(), version)).collect();
        let mut part = FolderManifest { files, omits_state: rank > 0, ..Default::default() };
        part.outputs.rank = rank;
        part.normalize();
        part
    }

    #[test]
    fn worker_uploads_its_own_files_but_no_step_of_the_shared_state() {
        let first = part(0, "0/p.npy ckpt_1.pt last.pt preds_0.npy rows.csv");
        let mut own = part(1, "1/p.npy ckpt_2.pt last.pt preds_0.npy preds_1.npy rows.csv");
        own.copies.insert("preds_0.npy".to_owned());
        own.removed.insert("ckpt_1.pt".to_owned(), 1);

        omit_state(&mut own, &first);
        assert!(own.files.keys().eq(["1/p.npy", "preds_1.npy", "rows.csv"]), "{own:?}");
    }

    #[test]
    fn worker_keeps_its_file_that_the_first_worker_took_over_in_a_smaller_gang() {
        let mut first = part(0, "last.pt preds_rank1.npy");
        first.copies.insert("preds_rank1.npy".to_owned());
        let mut parts = [first, part(1, "last.pt preds_rank1.npy")].map(|it| (String::new(), it));

        keep_own_files(&mut parts, |rank| rank == 1);
        let (_, sources) = FolderManifest::merge(&parts);
        assert_eq!((sources["last.pt"], sources["preds_rank1.npy"]), (0, 1));
    }

    #[test]
    fn worker_restores_the_first_workers_step_and_its_own_files() {
        let mut own = part(1, "1/p.npy last.pt step-1/preds_rank1.npy step-2/preds_rank1.npy");
        own.removed.insert("best.pt".to_owned(), 9);
        let parts = [part(0, "0/p.npy best.pt last.pt step-1/a.pt"), part(2, "2/p.npy"), own];
        let mut parts = parts.map(|part| (String::new(), part));

        keep_own_files(&mut parts, |rank| rank == 1);
        let (merged, sources) = FolderManifest::merge(&parts);
        let paths = "0/p.npy 1/p.npy best.pt last.pt step-1/a.pt step-1/preds_rank1.npy";
        assert!(merged.files.keys().eq(paths.split(' ')), "{merged:?}");
        assert!(sources["last.pt"] == 0 && !merged.dirs.contains("step-2"), "{merged:?}");
    }
}
