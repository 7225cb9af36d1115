//! Tests that the local fast path, for a client on the store's machine, is as safe as a network
//! transfer.

use std::path::PathBuf;
use std::sync::atomic::Ordering;

use crate::common::{Served, contents, noise, path, project, serve, write};
use runyard_blobs::{BlobCache, Downloader, Uploader};

/// Returns a server with the local fast path enabled, and a directory with one file of each kind.
async fn beside() -> (Served, PathBuf) {
    let served = serve().await;
    served.faults.beside.store(true, Ordering::SeqCst);
    let from = served.dir.path().join("from");
    write(&from, "large", noise(1, 40 << 20));
    write(&from, "dull/zeros", vec![0; 3 << 20]);
    write(&from, "dull/text", "one line\n".repeat(200_000));
    write(&from, "small", "x");
    write(&from, "empty", "");
    (served, from)
}

fn files(served: &Served, folder: &str) -> Vec<PathBuf> {
    let dir = served.dir.path().join("store/projects/default").join(folder);
    fs_err::read_dir(dir).expect("lists").map(|entry| entry.expect("lists").path()).collect()
}

fn damage(path: &PathBuf, at: usize) {
    let mut bytes = fs_err::read(path).expect("reads");
    bytes[at] ^= 1;
    fs_err::write(path, bytes).expect("writes");
}

#[tokio::test(flavor = "multi_thread")]
async fn local_fast_path_round_trips_data_through_store_files() {
    let (served, from) = beside().await;
    let published = Uploader::new(served.remote.clone()).publish_dir(&from, &path("")).await;
    let published = published.expect("publishes");
    assert!(published.uploaded_bytes > 40 << 20, "{published:?}");
    assert!(served.store.has_tree(&project(), published.root).expect("answers"));
    assert!(files(&served, "uploads").is_empty());
    // Only the tree's nodes use the network. File data sent that way would now be corrupted.
    let download = Downloader::new(served.remote.clone());
    let tree = download.tree(published.root).await.expect("reads");
    served.faults.flips.store(usize::MAX, Ordering::SeqCst);
    let to = served.dir.path().join("to");
    let fetched = download.fetch_tree(&tree, &path(""), &to).await.expect("fetches");
    assert_eq!(contents(&to), contents(&from));
    assert_eq!((fetched.files, fetched.bytes), (published.files, published.bytes));
    // Repeat with the fast path disabled.
    served.faults.flips.store(0, Ordering::SeqCst);
    let to = served.dir.path().join("wire");
    let download = Downloader::new(served.remote.clone().without_local_fast_path());
    download.fetch_tree(&tree, &path(""), &to).await.expect("fetches");
    assert_eq!(contents(&to), contents(&from));
}

#[tokio::test(flavor = "multi_thread")]
async fn f41_local_fast_path_rejects_corrupt_pack_data() {
    let (served, from) = beside().await;
    let upload = Uploader::new(served.remote.clone());
    let root = upload.publish_dir(&from, &path("")).await.expect("publishes").root;
    let packs = files(&served, "packs");
    let pack = packs.iter().max_by_key(|path| path.metadata().expect("stats").len());
    damage(pack.expect("a pack"), 5 << 20);
    let to = served.dir.path().join("bad");
    let error = Downloader::new(served.remote.clone()).fetch(root, &to).await;
    let error = error.expect_err("is damaged").to_string();
    assert!(error.contains("corrupt in the store; run `runyard storage check`"), "{error}");
    assert_eq!(upload.publish_dir(&from, &path("")).await.expect("publishes").root, root);
    let to = served.dir.path().join("healed");
    Downloader::new(served.remote.clone()).fetch(root, &to).await.expect("fetches");
    assert_eq!(contents(&to), contents(&from));
}

/// Covers partial packs left by a writer that died, and partial packs with wrong content.
#[tokio::test(flavor = "multi_thread")]
async fn f40_local_upload_succeeds_despite_partial_or_wrong_leftover_pack() {
    let (served, from) = beside().await;
    let upload = Uploader::new(served.remote.clone());
    // Publish to a second store to learn the packs' names.
    let (other, _) = beside().await;
    let root = Uploader::new(other.remote.clone()).publish_dir(&from, &path("")).await;
    let root = root.expect("publishes").root;
    served.store.put_blob(&project(), "so that the project is there").expect("puts");
    for (n, pack) in files(&other, "packs").iter().enumerate() {
        let mut bytes = fs_err::read(pack).expect("reads");
        bytes.truncate(bytes.len() / 2);
        if n % 2 == 0 {
            bytes[100] ^= 1;
        }
        let name = pack.with_extension("part");
        let name = name.file_name().expect("a name");
        write(
            &served.dir.path().join("store/projects/default/uploads"),
            &name.to_string_lossy(),
            bytes,
        );
    }
    assert_eq!(upload.publish_dir(&from, &path("")).await.expect("publishes").root, root);
    assert!(served.store.has_tree(&project(), root).expect("answers"));
    let to = served.dir.path().join("to");
    Downloader::new(served.remote.clone()).fetch(root, &to).await.expect("fetches");
    assert_eq!(contents(&to), contents(&from));
}

#[tokio::test(flavor = "multi_thread")]
async fn local_fast_path_falls_back_to_network_when_store_files_are_unusable() {
    let (served, from) = beside().await;
    let upload = Uploader::new(served.remote.clone());
    let root = upload.publish_dir(&from, &path("")).await.expect("publishes").root;
    // The client does not follow symlinks in place of packs, because they could lead anywhere.
    let packs: Vec<PathBuf> = files(&served, "packs");
    for pack in packs.iter().filter(|path| path.extension().is_some_and(|e| e == "pack")) {
        let aside = pack.with_extension("aside");
        fs_err::rename(pack, &aside).expect("renames");
        fs_err::os::unix::fs::symlink(&aside, pack).expect("links");
    }
    let cache = BlobCache::open(&served.dir.path().join("cache"), 1 << 30).expect("opens");
    let download = Downloader::new(served.remote.clone()).with_cache(cache.clone());
    let to = served.dir.path().join("to");
    download.fetch(root, &to).await.expect("fetches");
    assert_eq!(contents(&to), contents(&from));
    assert!(cache.bytes() > 40 << 20, "what came over the wire is kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn local_fast_path_does_not_duplicate_files_in_cache() {
    let (served, from) = beside().await;
    let upload = Uploader::new(served.remote.clone());
    let root = upload.publish_dir(&from, &path("")).await.expect("publishes").root;
    // Use a file system without reflinks. With them, a second copy is free and would be cached.
    let memory = tempfile::tempdir_in("/dev/shm").expect("a directory in memory");
    let cache = BlobCache::open(memory.path(), 1 << 30).expect("opens");
    let download = Downloader::new(served.remote.clone()).with_cache(cache.clone());
    for n in 0..2 {
        let to = served.dir.path().join(format!("to{n}"));
        download.fetch(root, &to).await.expect("fetches");
        assert_eq!(contents(&to), contents(&from));
        assert!(cache.bytes() < 1 << 20, "{} bytes beside the tree", cache.bytes());
    }
}
