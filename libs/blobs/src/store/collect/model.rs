//! A seeded model test. Real stores share a folder or a bucket, and the model plays the
//! coordinators: it interleaves uploads, cache hits, root changes, the steps of collections, scans,
//! crashes, and leaders that do not know that they were replaced.

use std::collections::BTreeSet;
use std::sync::Arc;

use runyard_testkit::case_count;
use runyard_types::ProjectName;

use super::fixture::{SharedBackend, TestTree, begin, project};
use super::safeguard::{REMOVED, Safeguard};
use super::{Collection, CollectionGuard, CollectionMode, GracePeriod, RootShape};
use crate::store::index::ChunkFile;
use crate::store::{BlobStore, PackName};

const PEERS: usize = 2;
const STEPS: usize = 200;
/// The files of each tree. They overlap, so that packs become sparse.
const TREES: [&[u64]; 4] = [&[1, 2], &[2, 3, 4], &[4, 1], &[5]];

/// Where and when a request or a collection began.
#[derive(Clone, Copy)]
struct Origin {
    peer: usize,
    term: u64,
}

/// A request that has checked its tree, and has yet to commit it as a root.
struct CheckedRequest {
    origin: Origin,
    tree: usize,
    _guard: CollectionGuard,
}

/// The next step of a collection.
enum NextStep {
    ReadState,
    Mark(Vec<usize>),
    Copy,
    Evict,
    Commit(Vec<PackName>),
    Delete(Vec<PackName>),
    Forget(Vec<PackName>),
}

struct Model {
    random: u64,
    backend: SharedBackend,
    project: ProjectName,
    trees: Vec<TestTree>,
    stores: Vec<Arc<BlobStore>>,
    leader: Origin,
    /// The replicated state: the roots, and the packs that are condemned (due for deletion).
    roots: BTreeSet<usize>,
    condemned: BTreeSet<PackName>,
    requests: Vec<CheckedRequest>,
    collections: Vec<(Origin, Collection, NextStep)>,
    /// Deletions that were sent, and that may arrive again at any time.
    sent_deletions: Vec<PackName>,
}

type Verdict<T = ()> = Result<T, String>;

fn debug_text(error: impl std::fmt::Debug) -> String {
    format!("{error:?}")
}

impl Model {
    fn run(backend: SharedBackend, seed: u64) -> Verdict {
        let mut model = Self {
            random: seed,
            stores: (0..PEERS).map(|peer| backend.open(peer)).collect(),
            backend,
            project: project(),
            trees: TREES.iter().map(|files| TestTree::of(files)).collect(),
            leader: Origin { peer: 0, term: 0 },
            roots: BTreeSet::new(),
            condemned: BTreeSet::new(),
            requests: Vec::new(),
            collections: Vec::new(),
            sent_deletions: Vec::new(),
        };

        model.elect(0)?;
        model.trees[0].upload(&model.stores[0], /* as_pack */ true);
        for step in 0..STEPS {
            let stepped = model.step().and_then(|()| model.check_roots());
            stepped.map_err(|reason| format!("seed {seed}, step {step}: {reason}"))?;
        }
        model.check_convergence().map_err(|reason| format!("seed {seed}, at the end: {reason}"))
    }

    fn random_below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695);
        (self.random >> 33) as usize % bound
    }

    fn store(&self) -> Arc<BlobStore> {
        Arc::clone(&self.stores[self.leader.peer])
    }

    fn may_commit(&self, origin: Origin) -> bool {
        origin.peer == self.leader.peer
            && (origin.term == self.leader.term || !Safeguard::TermFence.is_active())
    }

    fn step(&mut self) -> Verdict {
        let (tree, peer) = (self.random_below(TREES.len()), self.random_below(PEERS));
        match self.random_below(100) {
            0..14 => {
                let as_pack = self.random_below(3) > 0;
                self.trees[tree].upload(&self.store(), as_pack);
            }
            // A submission after its upload, or a cache hit without one.
            14..30 => {
                let _guard = self.store().guard_against_collection();
                if self
                    .store()
                    .has_tree(&self.project, self.trees[tree].root)
                    .map_err(debug_text)?
                {
                    self.requests.push(CheckedRequest { origin: self.leader, tree, _guard });
                }
            }
            30..48 if !self.requests.is_empty() => {
                let position = self.random_below(self.requests.len());
                let request = self.requests.swap_remove(position);
                if self.may_commit(request.origin) {
                    self.roots.insert(request.tree);
                }
            }
            48..62 => _ = self.roots.remove(&tree),
            62..68 => self.elect(peer)?,
            68..70 => self.crash(peer)?,
            70..74 if peer != self.leader.peer => {
                self.stores[peer].resign(self.leader.term);
                self.stores[peer].index_new_packs().map_err(debug_text)?;
            }
            74..77 => self
                .store()
                .delete_condemned(&self.project, &self.sent_deletions)
                .map_err(debug_text)?,
            77..79 => {
                let packs = Vec::from_iter(std::mem::take(&mut self.condemned));
                self.store().delete_condemned(&self.project, &packs).map_err(debug_text)?;
            }
            _ => (0..=self.random_below(4)).try_for_each(|_| self.collect_on(peer))?,
        }
        Ok(())
    }

    /// Makes `peer` the leader. The previous leader is not told.
    fn elect(&mut self, peer: usize) -> Verdict {
        self.stores[peer].resign(self.leader.term);
        self.leader = Origin { peer, term: self.leader.term + 1 };
        self.store().take_over_writing(self.leader.term).map_err(debug_text)?;

        let mut packs = Vec::new();
        if Safeguard::DropCondemned.is_active() {
            packs.extend(&self.condemned);
        }
        self.store().unindex_condemned_packs(&[(self.project.clone(), packs)]);
        Ok(())
    }

    fn crash(&mut self, peer: usize) -> Verdict {
        self.requests.retain(|request| request.origin.peer != peer);
        self.collections.retain(|(origin, ..)| origin.peer != peer);
        self.stores[peer] = self.backend.open(peer);
        if peer != self.leader.peer {
            return Ok(());
        }
        let successor = self.random_below(PEERS);
        self.elect(successor)
    }

    /// Advances the collection of `peer` by a step, or begins one if it is the leader.
    fn collect_on(&mut self, peer: usize) -> Verdict {
        let Some(position) = self.collections.iter().position(|(origin, ..)| origin.peer == peer)
        else {
            if peer == self.leader.peer {
                let collection = begin(&self.store(), CollectionMode::Thorough);
                self.collections.push((self.leader, collection, NextStep::ReadState));
            }
            return Ok(());
        };

        let (origin, mut collection, next) = self.collections.swap_remove(position);
        match self.advance(origin, &mut collection, next) {
            Ok(Some(next)) => self.collections.push((origin, collection, next)),
            Err(reason) if origin.term == self.leader.term => return Err(reason),
            Ok(None) | Err(_) => {}
        }
        Ok(())
    }

    fn advance(
        &mut self,
        origin: Origin,
        collection: &mut Collection,
        next: NextStep,
    ) -> Verdict<Option<NextStep>> {
        let (store, may_commit) = (Arc::clone(&self.stores[origin.peer]), self.may_commit(origin));
        Ok(match next {
            NextStep::ReadState => Some(NextStep::Mark(self.roots.iter().copied().collect())),
            NextStep::Mark(roots) => {
                for tree in roots {
                    collection
                        .mark(self.trees[tree].root, RootShape::Tree, /* is_required */ true)
                        .map_err(debug_text)?;
                }
                // A cache entry, whose blobs may be gone.
                if self.random_below(4) == 0 {
                    collection
                        .mark(self.trees[0].root, RootShape::Tree, /* is_required */ false)
                        .map_err(debug_text)?;
                }
                collection.plan(GracePeriod::default()).map_err(debug_text)?;
                Some(NextStep::Copy)
            }
            NextStep::Copy => {
                collection.copy_next_batch().map_err(debug_text)?.then_some(NextStep::Evict)
            }
            NextStep::Evict => Some(NextStep::Commit(collection.evict().map_err(debug_text)?)),
            NextStep::Commit(packs) if !Safeguard::CommitBeforeDelete.is_active() => {
                Some(NextStep::Delete(packs))
            }
            NextStep::Commit(packs) => may_commit.then(|| {
                self.condemned.extend(&packs);
                NextStep::Delete(packs)
            }),
            NextStep::Delete(packs) => {
                store.delete_condemned(&self.project, &packs).map_err(debug_text)?;
                self.sent_deletions.extend(&packs);
                Some(NextStep::Forget(packs))
            }
            NextStep::Forget(packs) => may_commit.then(|| {
                self.condemned.retain(|pack| !packs.contains(pack));
                NextStep::Copy
            }),
        })
    }

    /// Checks that the leader serves every live chunk from a file that exists and is not condemned.
    /// It does not read the chunks, because that would protect them.
    fn check_roots(&self) -> Verdict {
        if self.roots.is_empty() {
            // A bucket does not list a project without packs.
            return Ok(());
        }

        let project =
            self.store().existing_project(&self.project).ok_or("the whole project is lost")?;
        let files = project.list_pack_files().map_err(debug_text)?;
        for chunk in self.roots.iter().flat_map(|tree| &self.trees[*tree].chunks) {
            let is_safe = match project.index.peek(&chunk.id).map_err(debug_text)? {
                Some((ChunkFile::Pack(pack), ..)) => {
                    files.iter().any(|file| file.name == pack) && !self.condemned.contains(&pack)
                }
                Some((ChunkFile::Journal { .. }, ..)) => true,
                None => false,
            };
            if !is_safe {
                return Err(format!("live chunk {} is lost", chunk.id));
            }
        }
        Ok(())
    }

    /// Checks that a fresh leader's collection leaves one readable copy of each live chunk, and
    /// nothing else.
    fn check_convergence(&mut self) -> Verdict {
        (0..PEERS).try_for_each(|peer| self.crash(peer))?;
        self.elect(0)?;
        let store = self.store();
        let condemned = Vec::from_iter(self.condemned.iter().copied());
        store.delete_condemned(&self.project, &condemned).map_err(debug_text)?;

        let live: Vec<_> = self.roots.iter().map(|tree| &self.trees[*tree]).collect();
        super::fixture::collect(&store, &live, GracePeriod::default());
        let chunks: BTreeSet<_> =
            live.iter().flat_map(|tree| &tree.chunks).map(|chunk| chunk.id).collect();
        for id in &chunks {
            store.read_chunk(&self.project, id).map_err(debug_text)?;
        }

        let (stored, live) = (super::fixture::stored_copies(&store), chunks.len());
        if stored == live {
            Ok(())
        } else {
            Err(format!("{stored} chunks remain, {live} are live"))
        }
    }
}

fn seeds(quick: u32, full: u32) -> std::ops::Range<u64> {
    0..case_count(quick, full).into()
}

#[test]
fn collection_never_loses_a_live_chunk_in_a_folder() {
    seeds(8, 40).try_for_each(|seed| Model::run(SharedBackend::folder(), seed)).expect("safe");
}

#[test]
fn collection_never_loses_a_live_chunk_in_a_bucket() {
    seeds(3, 20).try_for_each(|seed| Model::run(SharedBackend::bucket(), seed)).expect("safe");
}

#[test]
fn model_loses_a_live_chunk_without_any_one_safeguard() {
    use Safeguard as S;
    for safeguard in [
        S::Guards,
        S::CheckAtEviction,
        S::UniqueNames,
        S::DropVanished,
        S::DropCondemned,
        S::CommitBeforeDelete,
        S::TermFence,
    ] {
        // Switches this safeguard off.
        REMOVED.set(Some(safeguard));
        let mut failures =
            (0..2_000).filter_map(|seed| Model::run(SharedBackend::folder(), seed).err());
        let loss = failures.find(|reason| reason.ends_with("is lost"));
        REMOVED.set(None);
        assert!(loss.is_some(), "nothing is lost without {safeguard:?}");
    }
}
