//! Benchmarks shim overhead: runs `/bin/true` on two slots with and without shims, and measures log
//! throughput.
//!
//! `cargo run --release -p runyard-runtime --example shim_bench [SHIMS] [MEGABYTES] [BINARY]`
//!
//! CPU time covers all participating processes and is read from a dedicated cgroup, which needs
//! root and cgroup v2. On a shared machine it is more meaningful than the rate. `BINARY` is the
//! binary whose shims are measured. It defaults to this example, which is smaller than `runyard`.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use runyard_runtime::spool::{RecordBody, SpoolReader};
use runyard_runtime::{
    CgroupLimits, IsolationMode, Launcher, WorkerDir, WorkerDirPool, WorkerSpec,
};

const SLOTS: u32 = 2;
const ROUNDS: usize = 5;

/// Microseconds spent in create, launch, wait and remove, over all shims.
static STEP_MICROS: [AtomicU64; 4] = [const { AtomicU64::new(0) }; 4];

fn main() {
    runyard_runtime::dispatch();
    let mut args = std::env::args().skip(1);
    let mut next_number =
        |default: u32| args.next().map_or(default, |arg| arg.parse().expect("a number"));
    let (count, megabytes) = (next_number(1000), next_number(500));

    // Create the cgroup before starting the zygote, so that the zygote and its shims are inside it.
    let meter = CpuMeter::new();
    let launcher = match args.next() {
        Some(binary) => Launcher::new(Path::new(&binary)),
        None => Launcher::from_this_binary(),
    };
    let launcher = launcher.expect("a launcher");
    let root = tempfile::tempdir().expect("a folder");
    let pool = WorkerDirPool::open(root.path()).expect("spares");
    // Each scenario's name, its isolation, and whether it has private directories.
    let scenarios = [
        ("no namespaces", IsolationMode::None, false),
        ("PID and mount namespace", IsolationMode::Auto, false),
        ("the same, private /tmp and /dev/shm, limit of processes", IsolationMode::Auto, true),
    ];

    let mut bare_costs = Vec::new();
    let mut shim_costs = scenarios.map(|_| Vec::new());
    for _ in 0..ROUNDS {
        bare_costs.push(measure(count, &meter, |_| {
            Command::new("/bin/true").stdin(Stdio::null()).status().expect("true");
        }));
        for (costs, (_, isolation, has_private_dirs)) in shim_costs.iter_mut().zip(scenarios) {
            costs.push(measure(count, &meter, |n| {
                run_worker(&launcher, &pool, root.path(), n, isolation, has_private_dirs);
            }));
        }
    }

    println!(
        "{count} x /bin/true, {SLOTS} slots (median of {ROUNDS} interleaved, lowest to highest):"
    );
    let print_costs = |name: &str, costs: &[Cost]| {
        println!("{name}");
        print_spread("a second", costs.iter().map(|cost| cost.rate));
        print_spread("us of CPU each", costs.iter().filter_map(|cost| cost.cpu_us));
        print_spread("of these the caller's", costs.iter().map(|cost| cost.process_cpu_us));
    };
    print_costs("spawn loop, no shim", &bare_costs);
    for (costs, (name, ..)) in shim_costs.iter().zip(scenarios) {
        print_costs(&format!("shim, {name}"), costs);
    }

    let shim_count = u64::from(count) * (ROUNDS * scenarios.len()) as u64;
    let mean = STEP_MICROS.each_ref().map(|total| total.load(Ordering::Relaxed) / shim_count);
    println!(
        "mean us of a shim: create {}, launch {}, wait {}, remove {}",
        mean[0], mean[1], mean[2], mean[3]
    );

    if megabytes > 0 {
        print_log_rates(&launcher, root.path(), megabytes);
    }
}

/// Prints the median, minimum and maximum of `values`.
fn print_spread(label: &str, values: impl Iterator<Item = f64>) {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    if let (Some(low), Some(high)) = (values.first(), values.last()) {
        println!("{:10.0} {label}   ({low:.0} to {high:.0})", values[values.len() / 2]);
    }
}

fn print_log_rates(launcher: &Launcher, root: &Path, megabytes: u32) {
    println!("{megabytes} MB through shim, spool and a following reader:");
    let blocks = format!("head -c {megabytes}000000 /dev/zero");
    let lines = format!("yes {} | head -c {megabytes}000000", "x".repeat(99));
    // One `write` call per line, like a process that flushes every line.
    let unbuffered_lines = format!(
        "exec python3 -c 'import os\nl = b\"x\" * 99 + b\"\\n\"\nfor _ in range({}): os.write(1, l)'",
        megabytes * 10_000
    );

    for (name, script) in [
        ("in blocks", &blocks),
        ("100-byte lines, buffered", &lines),
        ("100-byte lines, one write each", &unbuffered_lines),
    ] {
        let rates = (0..ROUNDS).map(|_| f64::from(megabytes) / log_seconds(launcher, root, script));
        print_spread(&format!("MB/s {name}"), rates);
    }
}

/// The average cost of one iteration.
struct Cost {
    /// Iterations per second.
    rate: f64,
    /// CPU time of all processes, if available.
    cpu_us: Option<f64>,
    /// CPU time of this process.
    process_cpu_us: f64,
}

fn measure(count: u32, meter: &Option<CpuMeter>, iteration: impl Fn(u32) + Sync) -> Cost {
    let cpu = || meter.as_ref().map(CpuMeter::cpu_us);
    let (before, process_before) = (cpu(), process_cpu_us());
    let rate = rate(count, iteration);
    let (after, process_after) = (cpu(), process_cpu_us());
    let per_iteration = |us: u64| us as f64 / f64::from(count);
    let cpu_us = before.zip(after).map(|(before, after)| per_iteration(after - before));
    Cost { rate, cpu_us, process_cpu_us: per_iteration(process_after - process_before) }
}

/// A cgroup that accounts for this process and all its descendants, regardless of which process
/// reaps them.
struct CpuMeter {
    dir: PathBuf,
}

impl CpuMeter {
    fn new() -> Option<Self> {
        let roots = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(Path::new);
        let root = roots.into_iter().find(|root| root.join("cgroup.procs").exists())?;
        let dir = root.join(format!("shim-bench-{}", std::process::id()));
        std::fs::create_dir(&dir).ok()?;
        let meter = Self { dir };
        std::fs::write(meter.dir.join("cgroup.procs"), "0").ok()?;
        Some(meter)
    }

    fn cpu_us(&self) -> u64 {
        let text = std::fs::read_to_string(self.dir.join("cpu.stat")).expect("readable");
        let used = text.lines().find_map(|line| line.strip_prefix("usage_usec "));
        used.expect("cgroup2 counts it").parse().expect("a number")
    }
}

impl Drop for CpuMeter {
    fn drop(&mut self) {
        if let Some(root) = self.dir.parent() {
            let _ = std::fs::write(root.join("cgroup.procs"), "0");
        }
        let _ = std::fs::remove_dir(&self.dir);
    }
}

fn process_cpu_us() -> u64 {
    let clock = nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID;
    let time = Duration::from(nix::time::clock_gettime(clock).expect("every kernel has it"));
    u64::try_from(time.as_micros()).expect("less than an age")
}

fn rate(count: u32, iteration: impl Fn(u32) + Sync) -> f64 {
    let next = AtomicU32::new(0);
    let started = Instant::now();
    std::thread::scope(|scope| {
        for _ in 0..SLOTS {
            scope.spawn(|| {
                loop {
                    let n = next.fetch_add(1, Ordering::Relaxed);
                    if n >= count {
                        return;
                    }
                    iteration(n);
                }
            });
        }
    });
    f64::from(count) / started.elapsed().as_secs_f64()
}

/// Runs one worker as an agent does for a task: creates its directory and spec, launches it, waits,
/// reads the status and cleans up.
fn run_worker(
    launcher: &Launcher,
    pool: &WorkerDirPool,
    root: &Path,
    n: u32,
    isolation: IsolationMode,
    has_private_dirs: bool,
) {
    // The agent reuses temporary directories too.
    let tmp = root.join(format!(".tmp-{}", n % 2));
    if has_private_dirs {
        let _ = std::fs::create_dir(&tmp);
    }
    let spec = WorkerSpec {
        uid: format!("w{n}"),
        argv: vec!["/bin/true".into()],
        cwd: "/".into(),
        isolation,
        tmp: has_private_dirs.then(|| tmp.clone()),
        private_shm: has_private_dirs,
        limits: CgroupLimits {
            pids: has_private_dirs.then_some(32_768),
            ..CgroupLimits::default()
        },
        ..WorkerSpec::default()
    };

    let started = Instant::now();
    let mut last = Duration::ZERO;
    let mut record_step = |step: usize| {
        let now = started.elapsed();
        STEP_MICROS[step].fetch_add((now - last).as_micros() as u64, Ordering::Relaxed);
        last = now;
    };

    let worker = pool.create(&spec).expect("a worker");
    record_step(0);
    launcher.launch(worker.path(), &[]).expect("launched");
    record_step(1);
    worker.wait(Duration::from_secs(10)).expect("ended");
    record_step(2);
    assert!(worker.status().expect("readable").expect("a status").success());
    pool.recycle(&worker).expect("taken back");
    record_step(3);
}

fn log_seconds(launcher: &Launcher, root: &Path, script: &str) -> f64 {
    let spec = WorkerSpec {
        uid: "log".into(),
        argv: vec!["/bin/sh".into(), "-c".into(), script.into()],
        env: vec![("PATH".into(), std::env::var_os("PATH").expect("a PATH"))],
        cwd: "/".into(),
        ..WorkerSpec::default()
    };
    let worker = WorkerDir::create(root, &spec).expect("a worker");

    let started = Instant::now();
    launcher.launch(worker.path(), &[]).expect("launched");
    let mut watcher = runyard_runtime::notify::WorkerDirWatcher::new().expect("inotify");
    watcher.watch(&worker).expect("watched");
    let mut reader: SpoolReader = worker.output_reader();

    let mut dropped_bytes = 0;
    while !reader.ended() {
        let records = reader.poll_new(4 << 20).expect("readable");
        for record in &records {
            if let RecordBody::Cut { len, .. } = record.body {
                dropped_bytes += len;
            }
        }
        let _ = reader.prune(reader.offset());
        if records.is_empty() {
            watcher.wait(Duration::from_millis(100)).expect("waited");
            watcher.events().expect("read");
        }
    }
    let seconds = started.elapsed().as_secs_f64();

    if dropped_bytes > 0 {
        println!("    the reader fell behind the quota: {dropped_bytes} bytes were cut");
    }
    worker.wait(Duration::from_secs(10)).expect("ended");
    worker.remove().expect("removed");
    seconds
}
