//! Benchmarks publishing and fetching over TLS through a loopback server, against `cp` and `tar`
//! followed by a sync.
//!
//! Usage: `blob_bench [DIR] [GIB] [FILES] [ROUNDS] [publish]`. The inputs are one random file of
//! GIB GiB (default 4) and FILES files of 4 KiB (default 20,000); 0 skips that input. Each figure
//! is the median of ROUNDS interleaved runs (default 3). `publish` skips fetching, for profiling.
//!
//! "On one machine" uses the local fast path. "Over the wire" disables it, as between two machines.
//! Ratios above 1 mean that Runyard is faster.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

use runyard_blobs::{
    BlobCache, BlobService, BlobStore, Downloader, RelPath, RemoteStore, Uploader,
};
use runyard_proto::v1::blobs_server::BlobsServer;
use runyard_transport::ca::Ca;
use runyard_transport::{Audience, TrustAnchor, connect_user, limits, listen};
use runyard_types::ProjectName;

type Failure = Box<dyn std::error::Error>;

fn main() -> Result<(), Failure> {
    let mut args = std::env::args().skip(1);
    let dir = args.next().map_or_else(std::env::temp_dir, PathBuf::from).join("runyard-blob-bench");
    let gib: f64 = args.next().map_or(Ok(4.0), |text| text.parse())?;
    let files: u64 = args.next().map_or(Ok(20_000), |text| text.parse())?;
    let rounds: usize = args.next().map_or(Ok(3), |text| text.parse())?;
    let fetching = args.next().is_none_or(|only| only != "publish");
    let _ = fs_err::remove_dir_all(&dir);
    fs_err::create_dir_all(&dir)?;
    let workload = Workload { bytes: (gib * f64::from(1 << 30)) as u64, files, rounds, fetching };
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(bench(&dir, workload))?;
    fs_err::remove_dir_all(&dir)?;
    Ok(())
}

#[derive(Debug, Clone, Copy)]
struct Workload {
    bytes: u64,
    files: u64,
    rounds: usize,
    fetching: bool,
}

async fn bench(dir: &Path, workload: Workload) -> Result<(), Failure> {
    let (large, small) = (dir.join("large"), dir.join("small"));
    let Workload { bytes, files, .. } = workload;
    if bytes > 0 {
        fs_err::create_dir_all(&large)?;
        random_file(&large.join("f"), bytes)?;
        shell("sync")?;
        let what = format!("{:.1} GiB in one file", bytes as f64 / f64::from(1 << 30));
        compare(dir, &what, &large, ("cp", "cp -r $FROM $TO && sync -f $TO"), workload).await?;
        if workload.fetching {
            report_reupload(dir, &large, bytes).await?;
        }
        fs_err::remove_dir_all(&large)?;
    }
    for n in 0..files {
        let at = small.join(format!("d{}", n / 200));
        if n % 200 == 0 {
            fs_err::create_dir_all(&at)?;
        }
        fs_err::write(at.join(format!("f{n}")), noise(n, 4_096))?;
    }
    if files > 0 {
        shell("sync")?;
        let what = format!("{files} files of 4 KiB");
        let tar = "mkdir $TO && tar -C $FROM -cf - . | tar -C $TO -xf - && sync -f $TO";
        let workload = Workload { bytes: 0, ..workload };
        compare(dir, &what, &small, ("tar", tar), workload).await?;
    }
    Ok(())
}

/// Prints how much is uploaded again after 1% of the file is overwritten in random 64 KiB ranges.
async fn report_reupload(dir: &Path, from: &Path, bytes: u64) -> Result<(), Failure> {
    use std::os::unix::fs::FileExt as _;
    const RANGE_BYTES: u64 = 64 << 10;
    let store_dir = dir.join("rewritten");
    let upload = Uploader::new(serve(Arc::new(BlobStore::open(&store_dir)?)).await?);
    upload.publish_dir(from, &RelPath::default()).await?;
    let file = fs_err::OpenOptions::new().write(true).open(from.join("f"))?;
    let range_count = bytes / 100 / RANGE_BYTES;
    for range in 0..range_count {
        let offset =
            u64::from_le_bytes(noise(range + 1, 8)[..8].try_into()?) % (bytes - RANGE_BYTES);
        file.file().write_all_at(&noise(range + (1 << 40), RANGE_BYTES as usize), offset)?;
    }
    let uploaded_bytes = upload.publish_dir(from, &RelPath::default()).await?.uploaded_bytes;
    let (changed_mib, sent_mib) = ((range_count * RANGE_BYTES) >> 20, uploaded_bytes >> 20);
    println!(
        "  {range_count} runs of 64 KiB ({changed_mib} MiB) rewritten: {sent_mib} MiB sent again"
    );
    Ok(fs_err::remove_dir_all(store_dir)?)
}

/// The Runyard operations that are timed for each transfer mode in `MODES`.
const STEPS: [&str; 4] = ["publish", "publish again", "fetch", "fetch again"];
const MODES: [&str; 2] = ["on one machine", "over the wire"];

/// Times one source directory with the baseline tool and with each transfer mode, interleaved.
async fn compare(
    dir: &Path,
    what: &str,
    from: &Path,
    (baseline, command): (&str, &str),
    workload: Workload,
) -> Result<(), Failure> {
    let (mut baseline_costs, mut restic_costs) = (Vec::new(), [Vec::new(), Vec::new()]);
    let mut runyard_costs: [[Vec<Cost>; STEPS.len()]; MODES.len()] = Default::default();
    for round in 0..workload.rounds {
        let at = dir.join(format!("round{round}"));
        fs_err::create_dir_all(&at)?;
        shell(&format!("cat $(find {} -type f) > /dev/null", from.display()))?;
        prefault_memory(workload.bytes);
        let script = command
            .replace("$FROM", &from.display().to_string())
            .replace("$TO", &at.join("copy").display().to_string());
        baseline_costs.push(timed(async { shell(&script) }).await?);
        // Keep the small files until the end of the round: ext4 skips recently freed inodes one by
        // one, which would slow down the next measurement.
        let large = workload.bytes > 0;
        if large {
            fs_err::remove_dir_all(at.join("copy"))?;
        }
        shell("sync")?;
        if !large && shell("restic version > /dev/null 2>&1").is_ok() {
            for (times, script) in restic_costs.iter_mut().zip(restic(from, &at)?) {
                times.push(timed(async { shell(&script) }).await?);
                shell("sync")?;
            }
        }
        for (mode, times) in runyard_costs.iter_mut().enumerate() {
            let at = at.join(MODES[mode].replace(' ', "-"));
            let is_over_wire = mode == 1;
            time_mode(is_over_wire, from, &at, times, workload).await?;
            if large {
                fs_err::remove_dir_all(&at)?;
            }
            shell("sync")?;
        }
        fs_err::remove_dir_all(at)?;
        shell("sync")?;
    }
    let baseline_costs = median(&mut baseline_costs).ok_or("no rounds")?;
    println!(
        "{what}: {baseline} + sync {:.2} s, CPU {:.2} s",
        baseline_costs.wall, baseline_costs.cpu
    );
    let print_median = |name: &str, times: &mut Vec<Cost>| {
        if let Some(Cost { wall, cpu }) = median(times) {
            let ratio = baseline_costs.wall / wall;
            println!(
                "  {name:<28} {wall:>6.2} s, CPU {cpu:>5.2} s   {ratio:.2} of {baseline}'s speed"
            );
        }
    };
    for (mode, times) in MODES.iter().zip(&mut runyard_costs) {
        for (step, times) in STEPS.iter().zip(times) {
            print_median(&format!("{step} {mode}"), times);
        }
    }
    for (name, times) in ["restic backup", "restic restore"].iter().zip(&mut restic_costs) {
        print_median(name, times);
    }
    Ok(())
}

/// Touches as much memory as a step will fill with files. A virtual machine returns free memory to
/// its host, and faulting it back in costs several times as much as the copy, which would distort
/// whichever step hits it.
fn prefault_memory(bytes: u64) {
    std::hint::black_box(vec![1_u8; bytes as usize + bytes as usize / 8]);
}

fn median(times: &mut [Cost]) -> Option<Cost> {
    times.sort_by(|a, b| a.wall.total_cmp(&b.wall));
    times.get(times.len() / 2).copied()
}

/// Publishes to a new store, then fetches like an agent with an empty cache. Runs each operation
/// twice.
async fn time_mode(
    is_over_wire: bool,
    from: &Path,
    work_dir: &Path,
    times: &mut [Vec<Cost>; STEPS.len()],
    workload: Workload,
) -> Result<(), Failure> {
    let remote = serve(Arc::new(BlobStore::open(work_dir.join("store"))?)).await?;
    let remote = if is_over_wire { remote.without_local_fast_path() } else { remote };
    let upload = Uploader::new(remote.clone()).with_stat_cache(work_dir.join("stat"));
    let mut root = None;
    prefault_memory(workload.bytes);
    for time in &mut times[..2] {
        let publish = async {
            root = Some(upload.publish_dir(from, &RelPath::default()).await?.root);
            Ok(())
        };
        time.push(timed(publish).await?);
    }
    let root = root.ok_or("nothing was published")?;
    let download =
        Downloader::new(remote).with_cache(BlobCache::open(&work_dir.join("cache"), 1 << 40)?);
    for (n, time) in times[2..].iter_mut().enumerate().filter(|_| workload.fetching) {
        shell("sync")?;
        prefault_memory(workload.bytes);
        let to = work_dir.join(format!("to{n}"));
        let fetch = async {
            download.fetch(root, &to).await?;
            Ok(())
        };
        time.push(timed(fetch).await?);
        shell(&format!("diff -r {} {}", from.display(), to.display()))?;
    }
    Ok(())
}

/// Creates a restic repository. Returns the shell commands that back up `from` into it and restore
/// it.
fn restic(from: &Path, at: &Path) -> Result<[String; 2], Failure> {
    let at = std::path::absolute(at.join("restic"))?;
    fs_err::create_dir_all(&at)?;
    let (from, at) = (from.display(), at.display());
    let restic = format!("RESTIC_PASSWORD=x restic -q --no-cache -r {at}/repo");
    shell(&format!("{restic} init"))?;
    Ok([
        format!("cd {from} && {restic} backup ."),
        format!("{restic} restore latest --target {at}/to"),
    ])
}

/// Wall-clock time and CPU time in seconds. CPU time covers this process (client and server) and
/// its children.
#[derive(Debug, Clone, Copy)]
struct Cost {
    wall: f64,
    cpu: f64,
}

async fn timed(work: impl Future<Output = Result<(), Failure>>) -> Result<Cost, Failure> {
    let (begin, cpu) = (Instant::now(), cpu_seconds()?);
    work.await?;
    Ok(Cost { wall: begin.elapsed().as_secs_f64(), cpu: cpu_seconds()? - cpu })
}

fn cpu_seconds() -> Result<f64, Failure> {
    use nix::sys::resource::{UsageWho, getrusage};
    let mut sum = 0.0;
    for who in [UsageWho::RUSAGE_SELF, UsageWho::RUSAGE_CHILDREN] {
        let usage = getrusage(who)?;
        for time in [usage.user_time(), usage.system_time()] {
            sum += time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
        }
    }
    Ok(sum)
}

/// Serves the store over TLS on loopback, as a coordinator does.
async fn serve(store: Arc<BlobStore>) -> Result<RemoteStore, Failure> {
    let now = SystemTime::now();
    let ca = Ca::create("bench", now)?;
    let identity = ca.issue_server(&["127.0.0.1".into()], now)?;
    let any = "127.0.0.1:0".parse()?;
    let listener = listen(any, Audience::UsersAndAgents, &identity).await?;
    let address = listener.local_addr().to_string();
    let service = BlobsServer::new(BlobService::new(store, Arc::new(|_, _, _, _| Ok(()))))
        .max_decoding_message_size(limits::MESSAGE_BYTES_MAX);
    runyard_transport::task::spawn("bench server", async move {
        let server = limits::server_builder().add_service(service).serve_with_incoming(listener);
        server.await.expect("the server runs until the end");
    });
    let trust = TrustAnchor::Ca(ca.certificate().clone());
    let channel = connect_user(&[address], trust).await?;
    Ok(RemoteStore::new(channel, ProjectName::default_project()))
}

fn shell(script: &str) -> Result<(), Failure> {
    let status = Command::new("sh").args(["-c", script]).status()?;
    if status.success() { Ok(()) } else { Err(format!("`{script}` failed: {status}").into()) }
}

fn random_file(path: &Path, bytes: u64) -> Result<(), Failure> {
    use std::io::Write as _;
    let mut file = fs_err::File::create(path)?;
    let mut left = bytes;
    while left > 0 {
        let piece = left.min(8 << 20);
        file.write_all(&noise(left, piece as usize))?;
        left -= piece;
    }
    Ok(())
}

/// Generates incompressible bytes (SplitMix64).
fn noise(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0xd134_2543_de82_ef95);
    let mut out = Vec::with_capacity(len + 8);
    while out.len() < len {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        out.extend_from_slice(&(z ^ (z >> 31)).to_le_bytes());
    }
    out.truncate(len);
    out
}
