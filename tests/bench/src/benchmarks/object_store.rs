//! Benchmarks publishing to and fetching from an S3 store, against rclone on the same server.

use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Instant;

use runyard_blobs::client::DirectRoute;
use runyard_blobs::{Downloader, RelPath, RemoteStore, Uploader};
use runyard_harness::{HaCluster, HaClusterOptions, S3Server};
use runyard_types::ProjectName;
use tokio::task::block_in_place;

use crate::BenchError;
use crate::admin_access::AdminAccess;
use crate::args::Args;
use crate::baselines::shell;
use crate::cluster::{folder, program};
use crate::stats::{Samples, Threshold, goal, heading, line};

/// Seconds to upload and to download.
#[derive(Default)]
struct TransferTimes {
    upload: Samples,
    download: Samples,
}

pub(crate) async fn measure(args: &Args) -> Result<(), BenchError> {
    heading(&format!(
        "{} MiB of random bytes in one file, to and from MinIO, seconds",
        args.blob_mib
    ));
    let dir = folder(args)?;
    let (from, to) = (dir.path().join("from"), dir.path().join("to"));
    std::fs::create_dir(&from)?;
    shell(&format!("head -c {}M /dev/urandom > '{}/f'", args.blob_mib, from.display()))?;
    let [mut peer, mut direct, mut relayed] = [(); 3].map(|()| TransferTimes::default());
    for _ in 0..args.rounds {
        block_in_place(|| with_rclone(&from, &to, &mut peer))?;
        with_runyard(args, true, &from, &to, &mut direct).await?;
        with_runyard(args, false, &from, &to, &mut relayed).await?;
    }
    for (name, times) in [("rclone", &peer), ("presigned", &direct), ("relayed", &relayed)] {
        line(&format!("{name}, upload"), &times.upload.spread(2));
        line(&format!("{name}, download"), &times.download.spread(2));
    }
    let upload = peer.upload.median() / direct.upload.median();
    goal("of rclone's speed, upload", upload, Threshold::AtLeast(0.8), 2);
    let download = peer.download.median() / direct.download.median();
    goal("of rclone's speed, download", download, Threshold::AtLeast(0.8), 2);
    Ok(())
}

/// Each contender gets an empty server, so that nothing is deduplicated.
fn start_server() -> Result<S3Server, BenchError> {
    Ok(S3Server::minio().ok_or("`minio` is not on the PATH")?)
}

/// Flushes earlier writes, so that they do not slow the next measurement, and starts the clock.
fn begin() -> Result<Instant, BenchError> {
    shell("sync")?;
    Ok(Instant::now())
}

fn compare_and_remove(from: &Path, to: &Path) -> Result<(), BenchError> {
    shell(&format!("cmp '{}/f' '{}/f'", from.display(), to.display()))?;
    Ok(std::fs::remove_dir_all(to)?)
}

async fn with_runyard(
    args: &Args,
    is_direct: bool,
    from: &Path,
    to: &Path,
    times: &mut TransferTimes,
) -> Result<(), BenchError> {
    let (s3, runyard) = (block_in_place(start_server)?, program(args)?);
    let options = HaClusterOptions::with_blobs(s3.url("blobs"), s3.variables());
    let cluster = block_in_place(|| HaCluster::start_in(options, runyard, 1, 0));
    let client = AdminAccess::of(&cluster)?.any().await?;
    let remote = RemoteStore::new(client.channel.clone(), ProjectName::default_project())
        .with_metadata(client.metadata());
    let route = Arc::<DirectRoute>::default();
    let remote = if is_direct {
        remote.with_direct_route(route.clone())
    } else {
        remote.without_local_fast_path()
    };
    let begun = begin()?;
    let root = Uploader::new(remote.clone()).publish_dir(from, &RelPath::default()).await?.root;
    times.upload.push(begun.elapsed().as_secs_f64());
    let begun = begin()?;
    Downloader::new(remote).fetch(root, to).await?;
    times.download.push(begun.elapsed().as_secs_f64());
    if route.is_paused() {
        return Err("presigned transfers failed, so the data was relayed".into());
    }
    compare_and_remove(from, to)
}

/// Runs `rclone copy` with its default settings, which also verify the content.
fn with_rclone(from: &Path, to: &Path, times: &mut TransferTimes) -> Result<(), BenchError> {
    let s3 = start_server()?;
    let bucket = format!(":s3:{}/rclone", S3Server::BUCKET);
    let copy = |source: &Path, destination: &Path| -> Result<f64, BenchError> {
        let mut command = Command::new("rclone");
        command.env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        for (name, value) in s3.variables() {
            command.env(name.replace("AWS_", "RCLONE_S3_"), value);
        }
        command.args([
            "copy",
            "--config=",
            "--quiet",
            "--s3-provider=Minio",
            "--s3-no-check-bucket",
        ]);
        command.arg("--s3-endpoint").arg(s3.endpoint()).args([source, destination]);
        let begun = begin()?;
        let status = command.stdin(Stdio::null()).status();
        match status.map_err(|error| format!("cannot run `rclone`: {error}"))? {
            status if status.success() => Ok(begun.elapsed().as_secs_f64()),
            status => Err(format!("`rclone copy`: {status}").into()),
        }
    };
    times.upload.push(copy(from, Path::new(&bucket))?);
    times.download.push(copy(Path::new(&bucket), to)?);
    compare_and_remove(from, to)
}
