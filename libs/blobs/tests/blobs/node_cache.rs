//! Tests of what a node keeps between tasks: uploads, prefetches, partial files and placeholders.

use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use runyard_blobs::cache::SharedFiles;
use runyard_blobs::client::{FetchCounter, FetchCounts, ReuseScope, SharedTree};
use runyard_blobs::files::{PlaceholderLayer, RootDir, reflink_file};
use runyard_blobs::{BlobCache, Downloader, TransferProgress, TreeListing, Uploader};
use tokio_util::sync::CancellationToken;

use crate::common::{Served, contents, noise, path, serve, write};

const MODEL_BYTES: u64 = 16 << 20;

struct Node {
    served: Served,
    cache: Arc<BlobCache>,
    stage_user: Option<(u32, u32)>,
}

impl Node {
    async fn with_limit(bytes: u64) -> Self {
        let served = serve().await;
        let cache = BlobCache::open(&served.dir.path().join("cache"), bytes).expect("opens");
        Self { served, cache, stage_user: None }
    }

    fn at(&self, name: &str) -> PathBuf {
        self.served.dir.path().join(name)
    }

    fn uploader(&self) -> Uploader {
        Uploader::new(self.served.remote.clone())
    }

    fn downloader(&self) -> Downloader {
        Downloader::new(self.served.remote.clone()).with_cache(self.cache.clone())
    }

    async fn publish(&self, uploader: Uploader) -> TreeListing {
        let tree = uploader.publish_dir(&self.at("from"), &path("")).await.expect("publishes");
        self.downloader().listing(tree.root).await.expect("lists")
    }

    async fn share(
        &self,
        tree: &TreeListing,
        dest: &Path,
        layer: Option<&PlaceholderLayer>,
    ) -> (Arc<SharedFiles>, FetchCounts) {
        let (shared, counter) =
            (Arc::new(SharedFiles::new(self.cache.clone())), Arc::<FetchCounter>::default());
        let downloader = self.downloader().with_counter(counter.clone());
        let taken = SharedTree::take_cached(tree, shared.clone(), downloader).await.expect("takes");
        taken.download().await.expect("downloads");
        let scope = ReuseScope { project: "default".into(), owner: self.stage_user };
        taken.place(dest, layer, Some(scope)).await.expect("places");
        (shared, counter.read())
    }

    /// Cancels a prefetch after 3 MiB.
    async fn interrupt_prefetch(&self, tree: &TreeListing) {
        let (reached, dropped) = (CancellationToken::new(), CancellationToken::new());
        let (on_reached, on_dropped) = (reached.clone(), dropped.clone());
        let downloader = self.downloader().with_progress(Arc::new(move |now: TransferProgress| {
            if now.wire_bytes > 3 << 20 {
                on_reached.cancel();
                futures::executor::block_on(on_dropped.cancelled());
            }
        }));
        assert!(
            reached.run_until_cancelled(Box::pin(downloader.prefetch(tree, 0))).await.is_none()
        );
        let idle_bytes = self.cache.idle_bytes();
        dropped.cancel();
        assert!(idle_bytes >= 2 << 20, "placement must count them as free");
        runyard_testkit::wait_for("the partial object", std::time::Duration::from_secs(60), || {
            let bytes = self.cache.bytes();
            (bytes >= 2 << 20).then_some(()).ok_or(bytes.to_string())
        });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn uploaded_output_stays_cached_as_it_was_uploaded() {
    let node = Node::with_limit(1 << 30).await;
    write(&node.at("from"), "model", noise(1, MODEL_BYTES as usize));
    let uploaded = contents(&node.at("from"));
    let tree = node.publish(node.uploader().with_cache(node.cache.clone())).await;
    write(&node.at("from"), "model", "overwritten by the stage");

    let node = Node { cache: BlobCache::open(&node.at("cache"), 1 << 30).expect("opens"), ..node };
    assert_eq!(node.cache.cached_trees().get(&tree.root), Some(&MODEL_BYTES));
    let counts = node.share(&tree, &node.at("to"), None).await.1;
    assert_eq!(
        (counts.wire_bytes, counts.done_bytes, counts.total_bytes),
        (0, MODEL_BYTES, MODEL_BYTES)
    );
    assert!(contents(&node.at("to")) == uploaded);

    node.cache.prune(u64::MAX, 0, false);
    node.cache.trim();
    assert!(node.cache.cached_trees().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_download_continues_in_mid_file_unless_its_part_is_corrupt() {
    let node = Node::with_limit(1 << 30).await;
    write(&node.at("from"), "shard", noise(1, 5 << 20));
    let tree = node.publish(node.uploader()).await;

    for case in ["shared", "copied", "corrupt"] {
        node.interrupt_prefetch(&tree).await;
        if case == "corrupt" {
            let objects = contents(&node.at("cache/objects"));
            let (name, data, _) = objects.iter().max_by_key(|it| it.1.len()).expect("the part");
            write(&node.at("cache/objects"), name, vec![0; data.len()]);
        }
        let wire_bytes = match case {
            "copied" => {
                node.downloader()
                    .fetch(tree.root, &node.at(case))
                    .await
                    .expect("fetches")
                    .fetched_bytes
            }
            _ => node.share(&tree, &node.at(case), None).await.1.wire_bytes,
        };
        assert_eq!(wire_bytes > 3 << 20, case == "corrupt", "{case}: {wire_bytes}");
        assert!(contents(&node.at(case)) == contents(&node.at("from")), "{case}");
        assert!(node.cache.prune(u64::MAX, 0, false).1 < 6 << 20, "{case}: the part remains");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prefetched_bytes_count_for_placement_only_once_a_task_has_used_them() {
    let node = Node::with_limit(1 << 30).await;
    write(&node.at("from"), "a", vec![1_u8; MODEL_BYTES as usize / 2]);
    write(&node.at("from"), "b", vec![2_u8; MODEL_BYTES as usize / 2]);
    let tree = node.publish(node.uploader()).await;
    let reported = || {
        node.cache.trim();
        node.cache.cached_trees().get(&tree.root).copied()
    };

    for (dest, before) in [("new", None), ("half-evicted", Some(MODEL_BYTES / 2))] {
        assert_eq!(reported(), before);
        assert!(node.downloader().prefetch(&tree, 0).await.expect("fetches"));
        assert_eq!(reported(), before);

        drop(node.share(&tree, &node.at(dest), None).await);
        assert_eq!(reported(), Some(MODEL_BYTES));
        node.cache.prune(u64::MAX, MODEL_BYTES * 3 / 4, false);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn prefetch_displaces_only_old_files() {
    let node = Node::with_limit(500_000).await;
    for (seed, used_before_ms, fits) in [(1, 0, true), (2, 0, false), (2, u64::MAX, true)] {
        write(&node.at("from"), "rows", noise(seed, 300_000));
        let tree = node.publish(node.uploader()).await;
        assert_eq!(node.downloader().prefetch(&tree, used_before_ms).await.expect("fetches"), fits);
        assert!((300_000..400_000).contains(&node.cache.bytes()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn placeholders_are_reused_only_if_the_stage_left_them_unchanged() {
    let node = Node::with_limit(1 << 30).await;
    (0..500).for_each(|n| write(&node.at("from"), &format!("part/{n}"), "row"));
    let tree = node.publish(node.uploader()).await;
    let stages: [fn(&Path) -> std::io::Result<()>; 8] = [
        |_| Ok(()),
        |_| Ok(()),
        |data| std::fs::write(data.join("part/7"), "bad"),
        |data| std::fs::write(data.join("added"), ""),
        |data| std::fs::remove_file(data.join("part/7")),
        |data| {
            std::fs::set_permissions(data.join("part/7"), std::fs::Permissions::from_mode(0o777))
        },
        |data| std::fs::hard_link(data.join("part/7"), data.with_file_name("link")),
        |_| Ok(()),
    ];

    let mut previous = None;
    for (index, stage) in stages.into_iter().enumerate() {
        let worker = node.at(&format!("worker-{index}"));
        fs_err::create_dir_all(worker.join("space")).expect("creates");
        let layer = match PlaceholderLayer::create(&worker, &worker.join("space")) {
            Ok(layer) => layer,
            Err(error) => return runyard_harness::skip(format!("trusted attributes: {error}")),
        };
        let data = worker.join("space/data");
        let (shared, _) = node.share(&tree, &data, Some(&layer)).await;

        let mut text = String::new();
        let file = RootDir::open(&data).and_then(|data| data.open_file(&path("part/7")));
        file.expect("opens").read_to_string(&mut text).expect("reads");
        assert_eq!(text, "row");
        let other = fs_err::metadata(data.join("part/8")).expect("exists");
        let created = (other.ctime(), other.ctime_nsec());
        assert_eq!(previous.replace(created) == Some(created), matches!(index, 1 | 2), "{index}");

        stage(&data).expect("changes");
        shared.keep_layouts();
    }

    assert!(!contents(&node.at("cache/tmp")).is_empty());
    node.cache.erase(&[tree.files[0].chunks.id].into());
    assert!(contents(&node.at("cache/tmp")).is_empty(), "links keep erased data");
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_is_reused_only_if_the_same_user_left_it_unchanged() {
    let mut node = Node::with_limit(1 << 30).await;
    let weights = noise(1, 2 << 20);
    write(&node.at("from"), "weights", &weights);
    let source = std::fs::File::open(node.at("from/weights")).expect("opens");
    if reflink_file(&source, &std::fs::File::create(node.at("probe")).expect("creates")).is_ok() {
        return runyard_harness::skip("the file system has reflinks");
    }
    let tree = node.publish(node.uploader()).await;
    let (space, file) = (node.at("space"), node.at("space/weights"));

    let mut previous = None;
    let mut starts = vec![(None, false, false), (None, true, true), (None, false, false)];
    if nix::unistd::geteuid().is_root() {
        starts.extend([(Some(7), false, false), (Some(7), true, false), (Some(8), false, false)]);
    }
    for (user, is_reused, is_written) in starts {
        node.stage_user = user.map(|id| (id, id));
        let (shared, _) = node.share(&tree, &space, /* layer */ None).await;
        assert!(fs_err::read(&file).expect("reads") == weights);
        // The open file keeps its inode's number from being used again.
        let opened = std::fs::File::open(&file).expect("opens");
        let inode = opened.metadata().expect("exists").ino();
        let is_same = previous.replace((inode, opened)).is_some_and(|(other, _)| other == inode);
        assert!(user.is_none_or(|id| fs_err::metadata(&file).expect("exists").uid() == id));
        if is_written {
            fs_err::write(&file, vec![0; weights.len()]).expect("writes");
        }
        shared.remove_workspace(|| fs_err::remove_dir_all(&space).expect("removes"));
        assert_eq!(is_same, is_reused);
    }

    node.cache.prune(u64::MAX, 0, /* dry_run */ false);
    assert!(contents(&node.at("cache/tmp")).is_empty(), "the copy goes with its object");
}
