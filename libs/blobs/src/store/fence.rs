//! Who of several may write to a store that they share.
//!
//! A coordinator alone holds the store's lock. The peers of a group cannot live with one: who holds it and stands
//! still (stopped by a signal, cut off from a file server) keeps out all who come after him. They have a fence
//! instead: each peer that leads has a folder `writers/TERM-PEER`, in which lies what it has in the making, and the
//! highest term is the one that writes.
//!
//! Invariant: what any writer acknowledged, every later one finds. For
//!
//! * a new writer makes its folder, durably, before it reads what others left;
//! * a writer acknowledges only after its bytes are durable and, after that, it has listed the folders anew and
//!   found none higher than its own. So whatever was acknowledged was durable before the fence rose, and the new
//!   writer reads after it;
//! * bytes move one way only: a journal is removed when packs hold durably what was in it, and packs stay. The new
//!   writer looks for journals first and for packs then, and once more for packs if a journal was gone when it came
//!   to read it. So it finds them wherever they were on their way;
//! * a folder is removed by higher terms only, or by a coordinator alone, who has the lock. The highest one stays, and
//!   the fence never falls, though one that was stopped in the middle of taking over goes on years later.
//!
//! One that was overtaken and does not know it does no harm: chunks and packs are named by what they hold, action
//! objects are a cache, all else that it writes lies in its own folder, and nobody is told that it is kept.
//!
//! Over NFS this stands on close-to-open consistency: whoever opens a folder sees what it holds now. The mount
//! option `nocto` takes that away.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use runyard_types::ProjectName;

use super::StoreError;
use super::durable::{list, make_dir, make_name, remove_all, sync_dir};

/// A peer that leads, or led.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FenceOwner {
    /// Raft's, which has one leader in each; from 1 on.
    pub(super) term: u64,
    pub(super) peer: u64,
}

impl FenceOwner {
    fn parse(name: &str) -> Option<Self> {
        let (term, peer) = name.split_once('-')?;
        let owner = Self { term: term.parse().ok()?, peer: u64::from_str_radix(peer, 16).ok()? };
        (owner.to_string() == name).then_some(owner)
    }
}

impl fmt::Display for FenceOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}", self.term, self.peer)
    }
}

/// The folders of all who write, or wrote.
pub(super) fn folder(store: &Path) -> PathBuf {
    store.join("writers")
}

fn owners(store: &Path) -> Result<Vec<FenceOwner>, StoreError> {
    let all = list(&folder(store))?;
    Ok(all.iter().filter_map(|(name, _)| FenceOwner::parse(name)).collect())
}

/// The one that writes, if several share the store.
pub(super) fn highest(store: &Path) -> Result<Option<FenceOwner>, StoreError> {
    Ok(owners(store)?.into_iter().max())
}

/// The term in which the store in `dir` was last written to by one of several; 0 if it never was.
///
/// # Errors
///
/// If the folder can't be read.
pub fn last_term(dir: &Path) -> Result<u64, StoreError> {
    Ok(highest(dir)?.map_or(0, |writer| writer.term))
}

/// What a caller is told for whom this store may not write.
pub(super) fn fenced(store: &Path) -> StoreError {
    match last_term(store) {
        Ok(term) => StoreError::Fenced { dir: store.to_owned(), term },
        Err(error) => error,
    }
}

/// By what right a store is written to. Whatever is begun under it is acknowledged under it, or not at all.
#[derive(Debug)]
pub(super) struct WriteClaim {
    store: PathBuf,
    /// `None`: the store's lock is held.
    owner: Option<FenceOwner>,
    resigned: AtomicBool,
}

impl WriteClaim {
    /// That of a coordinator alone.
    pub(super) fn alone(store: &Path) -> Self {
        Self { store: store.to_owned(), owner: None, resigned: AtomicBool::new(false) }
    }

    /// Raises the fence; fails if it is higher already.
    pub(super) fn raise(store: &Path, owner: FenceOwner) -> Result<Self, StoreError> {
        let claim = Self { owner: Some(owner), ..Self::alone(store) };
        let all = folder(store);
        make_dir(&all)?;
        make_dir(&all.join(owner.to_string()))?;
        // It may have been there, and not durable.
        sync_dir(&all)?;
        claim.confirm()?;
        Ok(claim)
    }

    /// The term that writes; 0 for a coordinator alone.
    pub(super) fn term(&self) -> u64 {
        self.owner.map_or(0, |owner| owner.term)
    }

    /// Whether there may be others.
    pub(super) fn is_shared(&self) -> bool {
        self.owner.is_some()
    }

    /// Whether nobody else writes by now. To be asked when all is durable, and before anyone is told so.
    pub(super) fn confirm(&self) -> Result<(), StoreError> {
        let Some(own) = self.owner else { return Ok(()) };
        let highest = highest(&self.store)?;
        if self.resigned.load(Ordering::Acquire) || highest != Some(own) {
            let term = highest.map_or(0, |highest| highest.term);
            return Err(StoreError::Fenced { dir: self.store.clone(), term });
        }
        Ok(())
    }

    /// What a write came to, once it was tried.
    pub(super) fn judge<T>(&self, tried: Result<T, StoreError>) -> Result<T, StoreError> {
        match tried {
            Ok(done) => self.confirm().map(|()| done),
            Err(error) => Err(self.explain(error)),
        }
    }

    /// Why a write failed: that another one writes by now outweighs how it showed.
    pub(super) fn explain(&self, error: StoreError) -> StoreError {
        match self.confirm() {
            Err(fenced @ StoreError::Fenced { .. }) => fenced,
            _ => error,
        }
    }

    /// From now on nothing is acknowledged under it.
    pub(super) fn resign(&self) {
        self.resigned.store(true, Ordering::Release);
    }

    /// Its own folder; `None`: a coordinator alone writes where everything lies.
    pub(super) fn own_folder(&self) -> Option<PathBuf> {
        self.owner.map(|own| folder(&self.store).join(own.to_string()))
    }

    /// Makes a folder for each of these projects in its own, with one sync for all.
    pub(super) fn make_room<'a>(
        &self,
        mut projects: impl Iterator<Item = &'a ProjectName>,
    ) -> Result<(), StoreError> {
        let Some(own) = self.own_folder() else { return Ok(()) };
        projects.try_for_each(|name| make_name(&own.join(name.as_str())))?;
        sync_dir(&own)
    }

    /// The folders of those who wrote before: all, for one that has the lock. Its own is among them, for a peer
    /// whose disk was put back to an older state may lead in a term that was.
    pub(super) fn before(&self) -> Result<Vec<PathBuf>, StoreError> {
        let all = owners(&self.store)?.into_iter();
        let before = all.filter(|owner| self.owner.is_none_or(|own| *owner <= own));
        let folder = folder(&self.store);
        Ok(before.map(|owner| folder.join(owner.to_string())).collect())
    }

    /// Removes what those before left unfinished; all else of theirs was taken up.
    pub(super) fn sweep(&self, before: &[PathBuf]) {
        let own = self.own_folder();
        for folder in before.iter().filter(|folder| own.as_ref() != Some(*folder)) {
            // Somebody may still write there, or hold a file open, as NFS shows it. The next one tries again.
            if let Err(error) = remove_all(folder) {
                tracing::warn!(%error, "what a writer before left unfinished could not be removed");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fence_only_rises() {
        let dir = tempfile::tempdir().expect("a folder");
        let raise = |term, peer| WriteClaim::raise(dir.path(), FenceOwner { term, peer });
        let five = raise(5, 1).expect("the first");
        five.confirm().expect("nobody else");
        let ten = raise(10, 2).expect("higher, though it sorts lower as text");
        assert!(matches!(five.confirm(), Err(StoreError::Fenced { term: 10, .. })));
        // One that was stopped before it made its folder.
        assert!(matches!(raise(7, 3), Err(StoreError::Fenced { term: 10, .. })));
        ten.sweep(&ten.before().expect("lists"));
        ten.confirm().expect("it stays");
        assert!(matches!(five.confirm(), Err(StoreError::Fenced { term: 10, .. })));
        assert_eq!(ten.before().expect("lists").len(), 1, "its own");
        ten.resign();
        assert!(ten.confirm().is_err());
    }
}
