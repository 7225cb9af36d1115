//! Publishes sparse files, for which a generated stat cache lists distinct chunks. Only their chunk
//! lists and directories are really stored.

use std::io::{BufWriter, Write as _};
use std::os::unix::fs::MetadataExt as _;

use bytes::BufMut as _;
use runyard_blobs::{Downloader, PublishedTree, Uploader};

use crate::common::{GENERATED_ID_SUFFIX, Served, path, serve, write};

/// The average size of a chunk of random data.
const CHUNK_BYTES: u32 = 94_000;

/// Publishes files of `sizes`, and a new one that makes the uploader rewrite the stat cache.
async fn publish_generated(served: &Served, sizes: &[u64]) -> PublishedTree {
    let (dir, cache) = (served.dir.path().join("data"), served.dir.path().join("stat"));
    write(&dir, "new", "");
    let mut out = BufWriter::new(fs_err::File::create(&cache).expect("creates"));
    out.write_all(b"RYSTAT\x02\x00").expect("writes");
    let mut crc = 0;
    let mut emit = |bytes: &[u8]| {
        crc = crc32c::crc32c_append(crc, bytes);
        out.write_all(bytes).expect("writes");
    };

    let mut number = 0_u64;
    for (index, &size) in sizes.iter().enumerate() {
        let name = format!("{index:06}");
        let file = fs_err::File::create(dir.join(&name)).expect("creates");
        file.set_len(size).expect("extends");
        let stat = file.metadata().expect("stats");

        let mut entry = Vec::new();
        entry.put_u32_le(name.len() as u32);
        entry.put_u32_le(40 + 36 * size.div_ceil(CHUNK_BYTES.into()) as u32);
        entry.put_slice(name.as_bytes());
        [stat.dev(), stat.ino(), size].into_iter().for_each(|field| entry.put_u64_le(field));
        entry.put_i64_le(stat.mtime() * 1_000_000_000 + stat.mtime_nsec());
        entry.put_i64_le(stat.ctime() * 1_000_000_000 + stat.ctime_nsec());
        for offset in (0..size).step_by(CHUNK_BYTES as usize) {
            number += 1;
            entry.put_u64(number);
            entry.put_slice(GENERATED_ID_SUFFIX);
            entry.put_u32_le((size - offset).min(CHUNK_BYTES.into()) as u32);
            if entry.len() > 1 << 16 {
                emit(&std::mem::take(&mut entry));
            }
        }
        emit(&entry);
    }
    out.write_all(&crc.to_le_bytes()).and_then(|()| out.flush()).expect("writes");

    let uploader = Uploader::new(served.remote.clone()).with_stat_cache(cache);
    let published = uploader.publish_dir(&dir, &path("")).await.expect("publishes");
    assert_eq!(published.unchanged_files, sizes.len() as u64);
    assert_eq!((published.bytes, published.new_bytes), (sizes.iter().sum::<u64>(), 0));
    published
}

#[tokio::test(flavor = "multi_thread")]
async fn nested_chunk_lists_are_published_from_the_stat_cache_and_fetched_on_demand() {
    let served = serve().await;
    let sizes = [1, 4_096, 9_000].map(|chunks| chunks * u64::from(CHUNK_BYTES));
    let root = publish_generated(&served, &sizes).await.root;

    let downloader = Downloader::new(served.remote.clone());
    let listing = downloader.listing(root).await.expect("lists");
    assert_eq!(listing.nodes.len(), 1);
    assert_eq!(downloader.stored_files(&listing.files).await.expect("answers"), listing.files);
    let tree = downloader.expand(listing).await.expect("expands");
    assert_eq!(Vec::from_iter(tree.files.iter().map(|it| it.chunks.len())), [1, 4_096, 9_000, 0]);
}

/// Half of the data is one file, and the rest is shards of 100 MB. The peak includes the server. It
/// needs 1 GB of disk for each of `RUNYARD_TEST_TERABYTES`.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: publishes ten million chunks for each terabyte"]
async fn terabytes_are_published_in_bounded_memory() {
    if runyard_testkit::delegate_to_own_process() {
        return;
    }
    let terabytes = std::env::var("RUNYARD_TEST_TERABYTES");
    let terabytes: usize = terabytes.map_or(1, |text| text.parse().expect("a number"));
    let mut sizes = vec![100_000_000; terabytes * 5_000];
    sizes.push(terabytes as u64 * 500_000_000_000);
    publish_generated(&serve().await, &sizes).await;

    let status = fs_err::read_to_string("/proc/self/status").expect("reads");
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    let peak_mib = peak.expect("a peak").parse::<u64>().expect("a number") >> 10;
    // `eprintln!` would be captured.
    let report = format!("{terabytes} TB: peak memory {peak_mib} MiB\n");
    std::io::stderr().write_all(report.as_bytes()).expect("writes");
    assert!(peak_mib < if terabytes == 1 { 512 } else { 1_024 });
}
