//! Tests against the host's real GPUs, if it has any, to verify actual driver responses and
//! computation.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use runyard_devices::{DeviceInfo, DeviceManager, DevicesConfig, HealthStatus};
use runyard_testkit::{AllowedSkip, scaled_timeout, skip_allowed};

const HELPER: &str = env!("CARGO_BIN_EXE_runyard-devices-test");
/// Number of reading pairs whose means are compared. Single power readings differ because they are
/// taken at different times.
const READINGS: usize = 20;
/// Allowed relative difference between two readings of the same value.
const APART: f64 = 0.02;

/// Opens the host's devices for one test at a time. If there are none, reports the skip and returns
/// `None`.
fn devices() -> Option<(DeviceManager, MutexGuard<'static, ()>)> {
    static ONE: Mutex<()> = Mutex::new(());
    if !Path::new("/dev/nvidiactl").exists() {
        skip_allowed(AllowedSkip::RealGpu, "no GPU here");
        return None;
    }
    let alone = ONE.lock().unwrap_or_else(PoisonError::into_inner);
    let config =
        DevicesConfig { helper_binary: HELPER.into(), ..DevicesConfig::from_environment("a") };
    let devices = DeviceManager::open(&config).expect("opened");
    assert!(!devices.inventory().is_empty(), "there is a driver, and it names no device");
    Some((devices, alone))
}

fn is_free(info: &DeviceInfo) -> bool {
    matches!(info.health, HealthStatus::Ok | HealthStatus::Warned(_))
}

/// Runs an `nvidia-smi` query for one GPU or all of them, and returns the CSV rows.
fn tool(query: &str, uuid: Option<&str>) -> Vec<Vec<String>> {
    let mut tool = Command::new("nvidia-smi");
    tool.args([query, "--format=csv,noheader,nounits"]);
    tool.args(uuid.map(|uuid| format!("--id={uuid}")));
    let output = tool.output().expect("nvidia-smi");
    assert!(output.status.success(), "{query}: {output:?}");
    let said = String::from_utf8(output.stdout).expect("text");
    said.lines().map(|line| line.split(", ").map(|one| one.trim().to_owned()).collect()).collect()
}

#[test]
fn real_gpu_inventory_matches_nvidia_smi() {
    let Some((devices, _alone)) = devices() else {
        return;
    };
    let told = tool("--query-gpu=uuid,name,memory.total", None);
    let all = devices.inventory();
    let whole: Vec<&DeviceInfo> = all.iter().filter(|info| info.mig_parent.is_none()).collect();
    assert_eq!(whole.len(), told.len(), "{told:?}");
    for (info, told) in whole.into_iter().zip(told) {
        assert_eq!([&info.uuid, &info.model], [&told[0], &told[1]]);
        let mib: u64 = told[2].parse().expect("a number");
        let memory = info.memory.expect("it tells how much it has").get();
        assert!(memory.abs_diff(mib << 20) < 1 << 30, "{info:?}: {mib} MiB");
    }
    for sample in devices.samples().iter().filter(|sample| sample.power_watts.is_some()) {
        assert!(sample.temperature_celsius.is_some_and(|degrees| degrees > 10.0), "{sample:?}");
    }
}

#[test]
fn real_gpu_passes_compute_and_copy_self_test() {
    let Some((devices, _alone)) = devices() else { return };
    for info in devices.inventory().into_iter().filter(is_free) {
        devices.run_self_test(&info.uuid);
        let check = devices.self_test_results().remove(&info.uuid).expect("it was checked");
        assert_eq!(check.passed, Some(true), "{info:?}: {check:?}");
        println!("{} {}: copies {:?} a second", info.index, info.model, check.copy_rate);
        assert!(check.copy_rate.is_some_and(|bytes| bytes.get() > 1_000_000_000), "{check:?}");
    }
}

/// A process that keeps a GPU busy. It is killed on drop.
struct Load(Child);

impl Load {
    /// Starts the load generator and waits until it is computing.
    fn on(uuid: &str) -> Self {
        let mut command = Command::new(HELPER);
        command.arg("load").args(std::env::var_os("RUNYARD_CUDA_LIB"));
        command.env("CUDA_VISIBLE_DEVICES", uuid);
        let started = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut load = Self(started.expect("it starts"));
        let mut said = String::new();
        let stdout = load.0.stdout.take().expect("it can be heard");
        BufReader::new(stdout).read_line(&mut said).expect("text");
        assert_eq!(said, "it works\n");
        load
    }

    fn kill(&mut self) {
        self.0.kill().expect("it lives");
        self.0.wait().expect("it ends");
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The compared values: used memory in MiB, power in watts and temperature in degrees Celsius. A
/// device may not report all of them.
type Reading = [Option<f64>; 3];

fn ours(devices: &DeviceManager, uuid: &str) -> Reading {
    devices.poll_now();
    let sample = devices.samples().into_iter().find(|one| one.uuid == uuid).expect("it is read");
    let mib = sample.memory_used.map(|bytes| bytes.get() as f64 / f64::from(1 << 20));
    [mib, sample.power_watts, sample.temperature_celsius]
}

fn theirs(uuid: &str) -> Reading {
    let told = tool("--query-gpu=memory.used,power.draw,temperature.gpu", Some(uuid));
    // `nvidia-smi` prints text for unknown values, which parses to `None`.
    [0, 1, 2].map(|value| told[0][value].parse().ok())
}

/// Returns the mean of one value, or `None` if any reading lacks it.
fn mean(readings: &[Reading], value: usize) -> Option<f64> {
    let sum: Option<f64> = readings.iter().map(|reading| reading[value]).sum();
    sum.map(|sum| sum / readings.len() as f64)
}

fn is_near(one: f64, other: f64) -> bool {
    (one - other).abs() <= APART * one.max(other)
}

/// Polls once a second until `is_so` returns `true`.
#[track_caller]
fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = Instant::now();
    while !is_so() {
        assert!(begun.elapsed() < scaled_timeout(Duration::from_secs(60)), "{what}");
        std::thread::sleep(Duration::from_secs(1));
    }
}

#[test]
fn loaded_real_gpu_matches_nvidia_smi_and_is_free_after_kill() {
    let Some((devices, _alone)) = devices() else { return };
    let all = devices.inventory();
    let Some(info) = all.iter().find(|info| info.mig_parent.is_none() && is_free(info)) else {
        return skip_allowed(AllowedSkip::RealGpu, "no GPU is free");
    };
    let uuid = info.uuid.as_str();
    let [idle_mib, ..] = ours(&devices, uuid);

    let mut load = Load::on(uuid);
    let mut last = 0.0;
    until("its power to be steady", || {
        let [_, watts, _] = ours(&devices, uuid);
        let before = std::mem::replace(&mut last, watts.unwrap_or(0.0));
        is_near(before, last)
    });
    let pairs: Vec<(Reading, Reading)> =
        (0..READINGS).map(|_| (ours(&devices, uuid), theirs(uuid))).collect();
    let (ours_all, theirs_all): (Vec<Reading>, Vec<Reading>) = pairs.into_iter().unzip();
    for (value, name) in ["memory", "power", "temperature"].into_iter().enumerate() {
        let (own, other) = (mean(&ours_all, value), mean(&theirs_all, value));
        println!("{name}: {own:?}, by nvidia-smi {other:?}");
        let is_same = match (own, other) {
            (Some(own), Some(other)) => is_near(own, other),
            (own, other) => own == other,
        };
        assert!(is_same, "{name}: {ours_all:?}\n{theirs_all:?}");
    }

    // Inside a container, both process lists may be empty.
    let sample = devices.samples().into_iter().find(|one| one.uuid == uuid).expect("it is read");
    let mut named: Vec<(u32, u64)> = sample
        .processes
        .expect("it tells of processes")
        .iter()
        .map(|one| (one.pid, one.memory_used.map_or(0, |bytes| bytes.get() >> 20)))
        .collect();
    let told = tool("--query-compute-apps=pid,used_memory", Some(uuid));
    let number = |text: &str| text.parse::<u64>().unwrap_or(0);
    let mut others: Vec<(u32, u64)> =
        told.iter().map(|row| (number(&row[0]) as u32, number(&row[1]))).collect();
    named.sort_unstable();
    others.sort_unstable();
    assert_eq!(named, others, "processes, and their memory in MiB");

    load.kill();
    until("its memory to be free", || {
        let [mib, ..] = ours(&devices, uuid);
        devices.occupying_processes(uuid).is_none() && mib <= idle_mib.map(|idle| idle + 64.0)
    });
    // `nvidia-smi` reports whole MiB.
    let [own, other] = [ours(&devices, uuid), theirs(uuid)].map(|[mib, ..]| mib.unwrap_or(0.0));
    assert!((own - other).abs() <= 1.0, "{own} MiB, by nvidia-smi {other} MiB");
}
