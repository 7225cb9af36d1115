//! Tests transfers by presigned URL against real S3 servers.

mod access;
mod fallback;
mod fixture;

use runyard_blobs::Downloader;
use runyard_harness::{ProxyFaults, S3Server};

use crate::common::{contents, noise, write};
use fixture::{BucketService, take};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_transfers_work_with_minio() {
    let Some(s3) = S3Server::minio() else { return };
    check_server(&s3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn direct_transfers_work_with_garage() {
    let Some(s3) = S3Server::garage() else { return };
    check_server(&s3).await;
}

/// The cases share a server, because it takes longer to start than most of them take to run.
async fn check_server(s3: &S3Server) {
    Box::pin(data_bypasses_the_coordinator(s3)).await;
    Box::pin(scattered_chunks_are_relayed(s3)).await;
    Box::pin(fallback::unreachable_store_is_relayed(s3)).await;
    Box::pin(fallback::expired_url_is_replaced(s3)).await;
    Box::pin(fallback::refused_and_truncated_transfers_are_relayed(s3)).await;
    Box::pin(fallback::bytes_damaged_in_transit_are_sent_again(s3)).await;
    Box::pin(fallback::damaged_pack_is_an_error(s3)).await;
    Box::pin(access::download_url_reads_only_the_named_chunks(s3)).await;
    Box::pin(access::upload_url_cannot_change_a_verified_pack(s3)).await;
    Box::pin(access::loopback_urls_are_not_given_to_other_machines(s3)).await;
}

async fn data_bypasses_the_coordinator(s3: &S3Server) {
    let served = BucketService::start(s3, "bypass").await;
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), "two-packs", noise(1, 17 << 20));
    write(dir.path(), "compressed", (0..50_000).map(|n| format!("{n},row\n")).collect::<String>());
    let root = served.publish(&dir).await;
    served.fetch(root, &dir).await.expect("fetches");
    let traffic = &served.traffic;
    assert_eq!((take(&traffic.direct_uploads_stored), take(&traffic.received_bytes)), (2, 0));
    assert!(take(&traffic.presigned_bytes) > 17 << 20);
    assert!(take(&traffic.sent_bytes) < 1 << 20);

    let faults = ProxyFaults {
        unavailable_percent: 10,
        reset_percent: 10,
        truncate_percent: 20,
        ..ProxyFaults::default()
    };
    served.proxy.set_faults(faults);
    write(dir.path(), "more", noise(2, 2 << 20));
    let root = served.publish(&dir).await;
    served.fetch(root, &dir).await.expect("fetches");
}

async fn scattered_chunks_are_relayed(s3: &S3Server) {
    let served = BucketService::start(s3, "scattered").await;
    let dir = tempfile::tempdir().expect("a directory");
    for n in 0..150 {
        write(dir.path(), &format!("{n:03}"), noise(n, 20_000));
    }
    let downloader = Downloader::new(served.remote.clone());
    let tree = downloader.tree(served.publish(&dir).await).await.expect("a tree");
    // Whichever thread read each file, few of these are neighbours in the pack.
    let wanted: Vec<_> = tree
        .files
        .iter()
        .filter(|file| file.path.as_str().ends_with(['0', '3', '6', '8']))
        .collect();
    let dest = tempfile::tempdir().expect("a directory");
    downloader.fetch_files(&wanted, Vec::new(), dest.path()).await.expect("fetches");
    let (all, fetched) = (contents(dir.path()), contents(dest.path()));
    assert!(fetched.len() == 60 && fetched.iter().all(|file| all.contains(file)));
    let reads = served.proxy.requests().into_iter().filter(|request| request.method == "GET");
    assert!(reads.count() <= 16 && !served.route.is_paused());
}
