//! Benchmarks `datasets add` and `pull` against DVC, and their memory with very many files.

use std::fs::File;
use std::io::{BufReader, Read as _};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use tokio::task::block_in_place;

use crate::BenchError;
use crate::args::Args;
use crate::baselines::shell;
use crate::cluster::{BenchCluster, folder};
use crate::stats::{Samples, Threshold, goal, heading, line};

const FILES_PER_DIR: u64 = 1_000;

/// Seconds to make a version available to others, and to get it into an empty directory.
#[derive(Default)]
struct VersionTimes {
    add: Samples,
    pull: Samples,
}

pub(crate) async fn measure_speed(args: &Args) -> Result<(), BenchError> {
    heading(&format!("{} files of 4 KiB, added and pulled, seconds", args.small_files));
    compare(args, args.small_files, 4 << 10, 3.0).await?;
    heading(&format!("{} MiB in one file, added and pulled, seconds", args.blob_mib));
    compare(args, 1, args.blob_mib << 20, 1.0).await
}

pub(crate) async fn measure_memory(args: &Args) -> Result<(), BenchError> {
    heading(&format!("{} files of 100 bytes, peak resident memory", args.many_files));
    let (dir, cluster) = (folder(args)?, BenchCluster::start(args, 0, 0, "warn").await?);
    block_in_place(|| {
        generate(&dir.path().join("data"), args.many_files, 100)?;
        let measure = |name: &str, words: &str| -> Result<(), BenchError> {
            let (seconds, mib) = run(cluster.cli(dir.path()), words)?;
            goal(&format!("MiB for {name} (in {seconds:.1} s)"), mib, Threshold::Below(1024.0), 0);
            Ok(())
        };
        measure("add", "datasets add many data")?;
        std::fs::write(dir.path().join("data/new"), "new")?;
        measure("add of one more file", "datasets add many data")?;
        measure("diff", "datasets diff many@1 many@2")?;
        measure("pull", "datasets pull many --into pulled")?;
        let mib = peak_mib(cluster.server.id()).ok_or("the coordinator has exited")?;
        goal("MiB for the coordinator", mib, Threshold::Below(1024.0), 0);
        Ok(())
    })
}

/// Each round starts with an empty store and empty caches, so that nothing is deduplicated.
async fn compare(args: &Args, files: u64, file_bytes: u64, speedup: f64) -> Result<(), BenchError> {
    let source = folder(args)?;
    block_in_place(|| generate(&source.path().join("data"), files, file_bytes))?;
    let (mut ours, mut dvc, mut dvc_add) =
        (VersionTimes::default(), VersionTimes::default(), Samples::default());
    for _ in 0..args.rounds {
        block_in_place(|| with_dvc(args, source.path(), &mut dvc, &mut dvc_add))?;
        let cluster = BenchCluster::start(args, 0, 0, "warn").await?;
        block_in_place(|| with_runyard(&cluster, source.path(), &mut ours))?;
    }
    line("runyard datasets add", &ours.add.spread(2));
    line("dvc add", &dvc_add.spread(2));
    line("dvc add and dvc push", &dvc.add.spread(2));
    line("runyard datasets pull", &ours.pull.spread(2));
    line("dvc pull", &dvc.pull.spread(2));
    for (name, dvc, ours) in [("add and push", dvc.add, ours.add), ("pull", dvc.pull, ours.pull)] {
        goal(
            &format!("times DVC's speed, {name}"),
            dvc.median() / ours.median(),
            Threshold::AtLeast(speedup),
            1,
        );
    }
    Ok(())
}

fn with_runyard(
    cluster: &BenchCluster,
    dir: &Path,
    times: &mut VersionTimes,
) -> Result<(), BenchError> {
    times.add.push(run(cluster.cli(dir), "datasets add bench data")?.0);
    times.pull.push(run(cluster.cli(dir), "datasets pull bench --into pulled")?.0);
    shell(&format!("cd '{}' && diff -r data pulled && rm -r pulled", dir.display()))?;
    Ok(())
}

fn with_dvc(
    args: &Args,
    source: &Path,
    times: &mut VersionTimes,
    add_alone: &mut Samples,
) -> Result<(), BenchError> {
    let dir = folder(args)?;
    let (writer, reader) = (dir.path().join("writer"), dir.path().join("reader"));
    let dvc = |repository: &Path, words: &str| {
        run(dvc_command(args, repository), words).map(|(seconds, _)| seconds)
    };
    init_dvc(args, &writer)?;
    init_dvc(args, &reader)?;
    // DVC may replace the files that it adds, so it gets a copy.
    let data = source.join("data");
    shell(&format!("cp -r '{}' '{}'", data.display(), writer.display()))?;
    let added = dvc(&writer, "add data")?;
    add_alone.push(added);
    times.add.push(added + dvc(&writer, "push")?);
    std::fs::rename(writer.join("data.dvc"), reader.join("data.dvc"))?;
    std::fs::remove_dir_all(&writer)?;
    times.pull.push(dvc(&reader, "pull")?);
    shell(&format!("diff -r '{}' '{}/data'", data.display(), reader.display()))?;
    Ok(())
}

/// Creates a repository with DVC's default settings and a remote on the same disk, as the
/// coordinator's store is. The remote and DVC's site cache are beside `repository`.
pub(super) fn init_dvc(args: &Args, repository: &Path) -> Result<(), BenchError> {
    std::fs::create_dir(repository)?;
    run(dvc_command(args, repository), "init --no-scm")?;
    run(dvc_command(args, repository), "remote add --default store ../store").map(drop)
}

pub(super) fn dvc_command(args: &Args, repository: &Path) -> Command {
    let mut command = Command::new(&args.dvc);
    // `CI` switches the check for updates off.
    command.current_dir(repository).envs([("DVC_NO_ANALYTICS", "1"), ("CI", "1")]);
    command.env("DVC_SITE_CACHE_DIR", repository.with_file_name("site"));
    command
}

/// Writes `files` files of random bytes.
pub(super) fn generate(dir: &Path, files: u64, file_bytes: u64) -> Result<(), BenchError> {
    let mut random = BufReader::with_capacity(1 << 20, File::open("/dev/urandom")?);
    for index in 0..files {
        let parent = dir.join(format!("part-{:04}", index / FILES_PER_DIR));
        if index % FILES_PER_DIR == 0 {
            std::fs::create_dir_all(&parent)?;
        }
        let mut file = File::create(parent.join(format!("sample-{index:08}.bin")))?;
        std::io::copy(&mut (&mut random).take(file_bytes), &mut file)?;
    }
    Ok(())
}

/// Runs a command after a `sync`, and returns its seconds and its peak memory in MiB.
fn run(mut command: Command, words: &str) -> Result<(f64, f64), BenchError> {
    command.args(words.split(' ')).arg("--quiet").stdin(Stdio::null()).stdout(Stdio::null());
    let program = command.get_program().to_string_lossy().into_owned();
    shell("sync")?;
    let (begun, mut mib) = (Instant::now(), 0.0);
    let mut child = command.spawn().map_err(|error| format!("cannot run `{program}`: {error}"))?;
    loop {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok((begun.elapsed().as_secs_f64(), mib)),
            Some(status) => return Err(format!("`{program} {words}`: {status}").into()),
            None => mib = peak_mib(child.id()).unwrap_or(mib),
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}

fn peak_mib(pid: u32) -> Option<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    Some(peak.split_whitespace().next()?.parse::<f64>().ok()? / 1024.0)
}
