//! Tests device monitoring through the helper process, against a scripted fake driver.

mod counters;
mod cuda_start;
mod policy;
mod recovery;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use runyard_devices::health::WorkloadImpact;
use runyard_devices::{DeviceInfo, DeviceManager, DevicesConfig, DevicesError, HealthStatus};
use runyard_fake_driver::{
    ComputeBehavior, DriverFault, DriverScenario, FakeGpu, GpuProcess, MigInstance, RemappedRows,
    SCENE_VARIABLE, XidEvent, library,
};
use runyard_testkit::{wait_for, write_script};
use runyard_types::{ByteSize, ProjectName, WorkerKey};
use tempfile::TempDir;

const SOON: Duration = Duration::from_secs(60);

/// A test host whose fake driver follows a `DriverScenario`. The driver disappears when this is dropped.
struct Host {
    dir: TempDir,
}

impl Host {
    fn new(scene: &DriverScenario) -> Self {
        let host = Self { dir: tempfile::tempdir().expect("a folder") };
        host.play(scene);
        // Use a wrapper script, because tests in the same process need different scenarios.
        let helper = env!("CARGO_BIN_EXE_runyard-devices-test");
        let scene = host.scene();
        let text =
            format!("#!/bin/sh\n{SCENE_VARIABLE}={} exec {helper} \"$@\"\n", scene.display());
        write_script(&host.exe(), &text);
        host
    }

    fn scene(&self) -> PathBuf {
        self.dir.path().join("scene.json")
    }

    fn exe(&self) -> PathBuf {
        self.dir.path().join("helper")
    }

    fn play(&self, scene: &DriverScenario) {
        scene.write(&self.scene());
    }

    /// Returns the path of the fake kernel log. The file does not exist until the first line is
    /// logged.
    fn kernel_log(&self) -> PathBuf {
        self.dir.path().join("kmsg")
    }

    /// Appends an XID error to the fake kernel log, whether or not an agent is running.
    fn log(&self, line: u64, gpu: &FakeGpu, xid: u64) {
        let text = format!("NVRM: Xid (PCI:0000:{:02x}:00): {xid}, pid=7, as scripted", gpu.bus);
        self.log_text(line, &text);
    }

    /// Appends any message to the fake kernel log.
    fn log_text(&self, line: u64, text: &str) {
        let path = self.kernel_log();
        let mut log =
            std::fs::OpenOptions::new().create(true).append(true).open(path).expect("a log");
        log.write_all(format!("4,{line},7,-;{text}\n").as_bytes()).expect("written");
    }

    fn config(&self) -> DevicesConfig {
        DevicesConfig {
            nvml_library: Some(library()),
            cuda_library: Some(library()),
            helper_binary: self.exe(),
            health_records_file: Some(self.dir.path().join("devices.json")),
            kernel_log: self.kernel_log(),
            poll_interval: Duration::from_millis(100),
            ..DevicesConfig::from_environment("a")
        }
    }

    fn open(&self) -> DeviceManager {
        DeviceManager::open(&self.config()).expect("opened")
    }
}

/// Waits until the inventory satisfies `is_so`, and returns it.
#[track_caller]
fn until(
    devices: &DeviceManager,
    what: &str,
    is_so: impl Fn(&[DeviceInfo]) -> bool,
) -> Vec<DeviceInfo> {
    wait_for(what, SOON, || {
        let now = devices.inventory();
        if is_so(&now) { Ok(now) } else { Err(format!("{now:#?}")) }
    })
}

fn faulty(info: &DeviceInfo) -> Option<&str> {
    match &info.health {
        HealthStatus::Faulty(why) => Some(why),
        _ => None,
    }
}

fn worker() -> WorkerKey {
    WorkerKey::parse(&ProjectName::default_project(), "digits-1/train.1:0").expect("a key")
}

#[test]
fn supported_driver_metrics_are_read_and_unsupported_ones_are_absent() {
    let full = FakeGpu {
        utilization_percent: Some(97),
        slowed: Some(0x4 | 0x1),
        pcie_bytes: Some([5, 7]),
        remapped: Some(RemappedRows {
            after_corrected: 1,
            after_uncorrected: 2,
            ..RemappedRows::default()
        }),
        nvlinks: vec![0x11, 0x11],
        nvlink_kib: Some([3, 4]),
        nvlink_replays: Some(6),
        processes: vec![GpuProcess { pid: std::process::id(), memory_bytes: Some(3 << 20) }],
        ..FakeGpu::new(0)
    };
    let old = FakeGpu {
        memory_bytes: None,
        utilization_percent: None,
        milliwatts: None,
        millijoules: None,
        slowed: None,
        pcie_bytes: None,
        ecc_errors: None,
        remapped: None,
        ..FakeGpu::new(1)
    };
    let host = Host::new(&DriverScenario::of([full, old]));
    let devices = host.open();
    let (infos, samples) = (devices.inventory(), devices.samples());
    assert_eq!((infos.len(), samples.len()), (2, 2));
    let info = &infos[0];
    assert_eq!(info.model, "NVIDIA H100 80GB HBM3");
    assert_eq!(info.memory, Some(ByteSize(80 << 30)));
    assert_eq!((info.driver.as_deref(), info.cuda.as_deref()), (Some("550.90.07"), Some("12.4")));
    assert_eq!(info.compute_capability.as_deref(), Some("9.0"));
    assert_eq!(info.pci.as_deref(), Some("00000000:10:00.0"));
    assert_eq!(info.nvlink_peers, ["00000000:11:00.0"]);
    assert_eq!(info.topology.get(&1).map(String::as_str), Some("PIX"), "they share a switch");
    assert_eq!(info.vbios.as_deref(), Some("96.00.74.00.01"));
    let sample = &samples[0];
    assert_eq!((sample.utilization_ratio, sample.power_watts), (Some(0.97), Some(68.0)));
    assert_eq!(
        (sample.energy_joules, sample.throttle_reasons.as_deref()),
        (Some(5_000.0), Some("power cap"))
    );
    assert_eq!((sample.sm_clock_mhz, sample.memory_clock_mhz), (Some(345), Some(2_619)));
    assert_eq!((sample.pcie_sent, sample.pcie_received), (Some(ByteSize(5)), Some(ByteSize(7))));
    assert_eq!((sample.nvlinks, sample.nvlink_errors), (Some(2), Some(6)));
    assert_eq!((sample.rows_remapped, sample.rows_remapped_uncorrected), (Some(3), Some(2)));
    let linked = (sample.nvlink_sent, sample.nvlink_received);
    assert_eq!(linked, (Some(ByteSize(3 << 10)), Some(ByteSize(4 << 10))), "over all links");
    assert_eq!((sample.memory_celsius, sample.power_limit_watts), (Some(41.0), Some(700.0)));
    assert_eq!((sample.ecc_corrected, sample.ecc_uncorrected), (Some(0), Some(0)));
    assert_eq!((sample.remap_pending, sample.remap_failed), (Some(false), Some(false)));
    assert_eq!(sample.processes.as_ref().expect("told")[0].pid, std::process::id());
    assert_eq!(sample.memory_unowned, Some(ByteSize(1 << 20)));

    let (info, sample) = (&infos[1], &samples[1]);
    assert_eq!((sample.utilization_ratio, sample.power_watts), (None, None));
    assert_eq!((sample.memory_used, sample.memory_unowned), (None, None));
    assert_eq!(
        (sample.energy_joules, &sample.throttle_reasons, sample.nvlinks),
        (None, &None, None)
    );
    assert_eq!((sample.nvlink_sent, sample.nvlink_errors), (None, None));
    assert_eq!((sample.pcie_sent, sample.ecc_uncorrected, sample.remap_failed), (None, None, None));
    assert_eq!(sample.fault, None, "that is no fault");
    assert_eq!(info.health, HealthStatus::Ok);
}

#[test]
fn driver_older_than_510_reports_memory_and_processes() {
    let process = GpuProcess { pid: std::process::id(), memory_bytes: Some(3 << 20) };
    let gpu = FakeGpu { processes: vec![process], ..FakeGpu::new(0) };
    let host = Host::new(&DriverScenario { older: true, ..DriverScenario::of([gpu]) });
    let devices = host.open();
    let (info, sample) = (&devices.inventory()[0], &devices.samples()[0]);
    assert_eq!(
        (info.memory, sample.memory_used),
        (Some(ByteSize(80 << 30)), Some(ByteSize(4 << 20)))
    );
    assert_eq!(sample.processes.as_ref().expect("told")[0].pid, process.pid);
    assert_eq!(sample.memory_unowned, Some(ByteSize(1 << 20)));
}

#[test]
#[ignore = "long: waits out driver timeouts"]
fn f38_hung_crashed_or_unloaded_driver_withholds_devices_until_recovery() {
    let well = DriverScenario::of([FakeGpu::new(0)]);
    let host = Host::new(&well);
    let devices = host.open();
    assert_eq!(devices.inventory()[0].health, HealthStatus::Ok);
    for (scene, words) in [
        (DriverScenario { trouble: Some(DriverFault::Hangs), ..well.clone() }, "timed out"),
        (DriverScenario { trouble: Some(DriverFault::Crashes), ..well.clone() }, "died"),
        (DriverScenario { unloaded: true, ..well.clone() }, "not loaded"),
    ] {
        host.play(&scene);
        let is_told = |all: &[DeviceInfo]| faulty(&all[0]).is_some_and(|why| why.contains(words));
        until(&devices, words, is_told);
        assert_eq!(devices.samples()[0].power_watts, None, "nothing old is told as if it were now");
        host.play(&well);
        until(&devices, "it is read again", |_| devices.samples()[0].power_watts.is_some());
    }
    until(&devices, "it is back for good", |all| all[0].health == HealthStatus::Ok);
}

#[test]
#[ignore = "long: waits for several device scans"]
fn new_devices_are_offered_and_lost_devices_are_marked_faulty() {
    let host = Host::new(&DriverScenario { unloaded: true, ..DriverScenario::default() });
    let devices = host.open();
    assert_eq!(devices.inventory(), []);
    host.play(&DriverScenario::of([FakeGpu::new(0), FakeGpu::new(1)]));
    until(&devices, "a driver that is loaded later", |all| {
        all.len() == 2 && all.iter().all(|info| info.health == HealthStatus::Ok)
    });
    let lost = FakeGpu { lost: true, ..FakeGpu::new(0) };
    host.play(&DriverScenario::of([lost, FakeGpu::new(1)]));
    let is_lost = |why: &str| why.starts_with("the driver has lost the device; ");
    let all = until(&devices, "a loss", |all| faulty(&all[0]).is_some_and(is_lost));
    assert_eq!(all[1].health, HealthStatus::Ok);
    host.play(&DriverScenario::of([FakeGpu::new(0), FakeGpu::new(1)]));
    until(&devices, "its return", |all| all.iter().all(|info| info.health == HealthStatus::Ok));
}

#[test]
fn f37_xid_is_reported_immediately_survives_restart_and_clears_on_reset() {
    let mut scene = DriverScenario::of([FakeGpu::new(0), FakeGpu::new(1)]);
    let host = Host::new(&scene);
    let devices = host.open();
    let uuid = scene.gpus[0].uuid.clone();
    devices.set_holder(&uuid, Some(worker()));
    assert_eq!((devices.workload_impact(&worker()), devices.drain_reason()), (None, None));
    scene.xids.push(XidEvent { uuid: uuid.clone(), number: 79 });
    host.play(&scene);
    let all = until(&devices, "XID 79", |all| faulty(&all[0]).is_some());
    let why = faulty(&all[0]).expect("faulty").to_owned();
    assert!(why.starts_with("XID 79: the GPU has fallen off the bus; reboot the host"), "{why}");
    assert_eq!(all[1].health, HealthStatus::Ok);
    assert_eq!(devices.drain_reason(), Some(format!("GPU 0: {why}")));
    assert_eq!(devices.samples()[0].xids.get(&79), Some(&1));
    let (work, words) = devices.workload_impact(&worker()).expect("it is hit");
    assert_eq!(work, WorkloadImpact::Stopped);
    assert_eq!(words, format!("GPU 0 ({uuid}): XID 79: the GPU has fallen off the bus"));

    drop(devices);
    let devices = host.open();
    assert_eq!(faulty(&devices.inventory()[0]), Some(why.as_str()), "a restart forgets nothing");
    devices.set_holder(&uuid, Some(worker()));
    assert_eq!(devices.workload_impact(&worker()), None, "it began after that");
    scene.gpus[0].millijoules = Some(17);
    host.play(&scene);
    until(&devices, "a reset", |all| all[0].health == HealthStatus::Ok);
    drop(devices);
    assert_eq!(host.open().inventory()[0].health, HealthStatus::Ok);
}

/// A test case: the fault's name, how to script it, and the expected outcome for the device and its
/// workload.
type Fault = (&'static str, fn(&mut DriverScenario), (&'static str, WorkloadImpact));

#[test]
fn f37_each_fault_that_can_be_scripted_has_its_outcome() {
    fn xid(scene: &mut DriverScenario, number: u64) {
        let uuid = scene.gpus[0].uuid.clone();
        scene.xids.push(XidEvent { uuid, number });
    }
    fn rows(scene: &mut DriverScenario, rows: RemappedRows) {
        scene.gpus[0].remapped = Some(rows);
    }
    // The expected outcomes come from the faults that a host must tolerate, not from the rule
    // table.
    const FAULTS: &[Fault] = &[
        (
            "a program's error",
            |scene| xid(scene, 13),
            ("offered, with a word", WorkloadImpact::CausedByWorkload),
        ),
        (
            "a program's page fault",
            |scene| xid(scene, 31),
            ("offered, with a word", WorkloadImpact::CausedByWorkload),
        ),
        (
            "memory, uncorrectable",
            |scene| xid(scene, 48),
            ("its node is drained", WorkloadImpact::Stopped),
        ),
        (
            "a row is replaced",
            |scene| xid(scene, 63),
            ("offered, for an operator", WorkloadImpact::Unaffected),
        ),
        (
            "a row can't be",
            |scene| xid(scene, 64),
            ("its node is drained", WorkloadImpact::FailureExcused),
        ),
        ("NVLink", |scene| xid(scene, 74), ("withheld", WorkloadImpact::FailureExcused)),
        ("off the bus", |scene| xid(scene, 79), ("its node is drained", WorkloadImpact::Stopped)),
        ("memory, contained", |scene| xid(scene, 94), ("withheld", WorkloadImpact::FailureExcused)),
        (
            "memory, uncontained",
            |scene| xid(scene, 95),
            ("its node is drained", WorkloadImpact::Stopped),
        ),
        ("its own processor", |scene| xid(scene, 119), ("withheld", WorkloadImpact::Stopped)),
        // The driver raises XID 92 when there are too many corrected errors.
        (
            "corrected errors grow",
            |scene| scene.gpus[0].ecc_errors = Some([5_000, 0]),
            ("offered", WorkloadImpact::Unaffected),
        ),
        (
            "too many of them",
            |scene| xid(scene, 92),
            ("offered, for an operator", WorkloadImpact::Unaffected),
        ),
        (
            "uncorrected errors grow",
            |scene| scene.gpus[0].ecc_errors = Some([0, 2]),
            ("withheld", WorkloadImpact::FailureExcused),
        ),
        (
            "a remap is pending",
            |scene| rows(scene, RemappedRows { pending: true, ..RemappedRows::default() }),
            ("offered, for an operator", WorkloadImpact::Unaffected),
        ),
        (
            "a remap has failed",
            |scene| rows(scene, RemappedRows { failed: true, ..RemappedRows::default() }),
            ("its node is drained", WorkloadImpact::FailureExcused),
        ),
        // NVML throttle bits: 0x40 is overheating, and 0x4 is the power cap, which any busy GPU
        // reaches.
        (
            "throttled by heat",
            |scene| scene.gpus[0].slowed = Some(0x40),
            ("offered, for an operator", WorkloadImpact::Unaffected),
        ),
        (
            "throttled by power",
            |scene| scene.gpus[0].slowed = Some(0x4),
            ("offered", WorkloadImpact::Unaffected),
        ),
        ("lost", |scene| scene.gpus[0].lost = true, ("withheld", WorkloadImpact::Stopped)),
        (
            "the driver hangs",
            |scene| scene.trouble = Some(DriverFault::Hangs),
            ("withheld", WorkloadImpact::Unaffected),
        ),
        (
            "the driver crashes",
            |scene| scene.trouble = Some(DriverFault::Crashes),
            ("withheld", WorkloadImpact::Unaffected),
        ),
        (
            "the driver is loaded anew",
            |scene| scene.unloaded = true,
            ("withheld", WorkloadImpact::Unaffected),
        ),
    ];
    for (fault, script, outcome) in FAULTS {
        let mut scene = DriverScenario::of([FakeGpu::new(0)]);
        let host = Host::new(&scene);
        let devices = host.open();
        devices.set_holder(&scene.gpus[0].uuid, Some(worker()));
        script(&mut scene);
        host.play(&scene);
        devices.poll_now();
        until(&devices, fault, |all| {
            let device = match &all[0].health {
                _ if devices.drain_reason().is_some() => "its node is drained",
                HealthStatus::Faulty(_) => "withheld",
                _ if all[0].symptom.is_some() => "offered, for an operator",
                HealthStatus::Warned(_) => "offered, with a word",
                HealthStatus::Ok | HealthStatus::Busy(_) => "offered",
            };
            let work = devices
                .workload_impact(&worker())
                .map_or(WorkloadImpact::Unaffected, |(work, _)| work);
            (device, work) == *outcome
        });
    }
}

#[test]
fn f37_vanished_device_stops_its_work_but_driver_reload_does_not() {
    let well = DriverScenario::of([FakeGpu::new(0), FakeGpu::new(1)]);
    let (host, other) = (Host::new(&well), Host::new(&well));
    let (devices, reloaded) = (host.open(), other.open());
    let uuid = &well.gpus[1].uuid;
    [&devices, &reloaded].iter().for_each(|one| one.set_holder(uuid, Some(worker())));
    other.play(&DriverScenario { unloaded: true, ..DriverScenario::default() });
    until(&reloaded, "no driver", |all| faulty(&all[1]).is_some());
    host.play(&DriverScenario::of([FakeGpu::new(0)]));
    until(&devices, "it is missed", |all| faulty(&all[1]).is_some());
    assert_eq!(
        devices.workload_impact(&worker()).expect("it is hit").0,
        WorkloadImpact::FailureExcused,
        "it may come back"
    );
    let is_stopped = || {
        devices.workload_impact(&worker()).is_some_and(|(work, _)| work == WorkloadImpact::Stopped)
    };
    until(&devices, "its end", |_| is_stopped());
    assert_eq!(reloaded.workload_impact(&worker()), None, "for as long");
}

#[test]
fn f37_xids_during_agent_downtime_are_read_from_kernel_log() {
    let mut scene = DriverScenario::of([FakeGpu::new(0), FakeGpu::new(1), FakeGpu::new(2)]);
    let host = Host::new(&scene);
    let [first, second, third] = [0, 1, 2].map(FakeGpu::new);
    // Errors from before the first agent are ignored, because they may have been dealt with.
    host.log(40, &first, 79);
    let devices = host.open();
    let ill = |devices: &DeviceManager| -> Vec<u32> {
        let all = devices.inventory();
        all.iter().filter(|info| faulty(info).is_some()).map(|info| info.index).collect()
    };
    assert!(ill(&devices).is_empty());
    drop(devices);
    host.log(41, &first, 48);
    host.log(42, &second, 119);
    // The second device was reset in the meantime.
    scene.gpus[1].millijoules = Some(17);
    host.play(&scene);
    let devices = host.open();
    until(&devices, "the one that was not reset", |_| ill(&devices) == [0]);
    assert!(devices.drain_reason().expect("it drains").contains("XID 48"));

    // The driver may report only one of several simultaneous errors.
    host.log(43, &third, 95);
    until(&devices, "what the driver did not tell", |_| ill(&devices) == [0, 2]);
    let past = devices.past_errors().expect("a log");
    let told: Vec<String> =
        past.iter().map(|one| format!("{}: {}", one.device, one.symptom)).collect();
    assert_eq!(told, ["GPU 0: XID 79", "GPU 0: XID 48", "GPU 1: XID 119", "GPU 2: XID 95"]);
}

#[test]
fn device_used_by_foreign_process_is_busy_not_faulty() {
    let used = FakeGpu {
        processes: vec![GpuProcess { pid: std::process::id(), memory_bytes: Some(9 << 30) }],
        memory_used_bytes: 9 << 30,
        ..FakeGpu::new(0)
    };
    let hidden = FakeGpu { memory_used_bytes: 21 << 30, ..FakeGpu::new(1) };
    let host = Host::new(&DriverScenario::of([used.clone(), hidden]));
    let devices = host.open();
    let busy = |info: &DeviceInfo| match &info.health {
        HealthStatus::Busy(who) => who.clone(),
        other => panic!("{other:?}"),
    };
    let all = devices.inventory();
    let me = nix::unistd::User::from_uid(nix::unistd::getuid()).expect("users").expect("me").name;
    assert_eq!(busy(&all[0]), format!("pid {}, {me}", std::process::id()));
    assert!(busy(&all[1]).contains("in use, but the driver lists no process"), "{all:?}");
    let (left, _) = devices.occupying_processes(&used.uuid).expect("somebody is on it");
    assert_eq!(left[0].memory_used, Some(ByteSize(9 << 30)));
    // A device held by one of our workers is not reported as busy.
    devices.set_holder(&used.uuid, Some(worker()));
    assert_eq!(devices.inventory()[0].health, HealthStatus::Ok);
    host.play(&DriverScenario::of([FakeGpu::new(0), FakeGpu::new(1)]));
    devices.poll_now();
    assert_eq!(devices.occupying_processes(&used.uuid), None);
}

#[test]
fn mig_device_offers_its_instances() {
    let slice = |number: u32| MigInstance {
        uuid: format!("MIG-{number}"),
        name: "NVIDIA H100 80GB HBM3 MIG 3g.40gb".into(),
        memory_bytes: 40 << 30,
        memory_used_bytes: 1 << 20,
    };
    let mut scene = DriverScenario::of([
        FakeGpu { slices: Some(vec![slice(1), slice(2)]), ..FakeGpu::new(0) },
        FakeGpu::new(1),
    ]);
    let host = Host::new(&scene);
    let devices = host.open();
    let all = devices.inventory();
    let offered = all.iter().filter(|info| info.health == HealthStatus::Ok);
    let offered: Vec<&str> = offered.map(|info| info.uuid.as_str()).collect();
    assert_eq!(offered, ["MIG-1", "MIG-2", scene.gpus[1].uuid.as_str()]);
    assert_eq!(all[1].memory, Some(ByteSize(40 << 30)));
    assert_eq!(all[1].mig_parent.as_ref(), Some(&all[0].uuid));
    assert_eq!(devices.samples()[1].utilization_ratio, None);
    // A fault of the physical device applies to all its MIG instances.
    scene.xids.push(XidEvent { uuid: all[0].uuid.clone(), number: 119 });
    host.play(&scene);
    until(&devices, "XID 119", |all| all[..3].iter().all(|info| faulty(info).is_some()));
}

#[test]
fn invalid_configured_nvml_library_is_rejected() {
    let host = Host::new(&DriverScenario::default());
    let named = Some(PathBuf::from("/nonexistent/libnvidia-ml.so"));
    let refused = DeviceManager::open(&DevicesConfig { nvml_library: named, ..host.config() });
    let error = refused.expect_err("refused");
    assert!(matches!(error, DevicesError::Library { .. }));
    let text = error.to_string();
    assert!(text.contains("/nonexistent/libnvidia-ml.so"), "{text}");
    assert!(text.contains(runyard_devices::NVML_LIB_VARIABLE), "{text}");
}

#[test]
fn host_devices_are_read_or_inventory_is_empty() {
    let host = Host::new(&DriverScenario::default());
    let own = DevicesConfig { nvml_library: None, ..host.config() };
    let devices = DeviceManager::open(&own).expect("a host without a driver is fine");
    let inventory = devices.inventory();
    assert!(inventory.iter().all(|device| !device.simulated && device.memory.is_some()));
    assert_eq!(devices.samples().len(), inventory.len());
}

#[test]
fn gpu_failing_self_test_is_withheld_until_passing_check_or_reset() {
    let gpu = |number, compute| FakeGpu { compute, ..FakeGpu::new(number) };
    let mut scene = DriverScenario::of([
        gpu(0, ComputeBehavior::Rightly),
        gpu(1, ComputeBehavior::Wrongly),
        // Uncorrectable ECC error.
        gpu(2, ComputeBehavior::Fails(214)),
        gpu(3, ComputeBehavior::CopiesSlowly),
        gpu(4, ComputeBehavior::NoCuda(100)),
        // The device is in use by another process.
        gpu(5, ComputeBehavior::Fails(46)),
    ]);
    let host = Host::new(&scene);
    let devices = host.open();
    let uuids: Vec<String> = scene.gpus.iter().map(|gpu| gpu.uuid.clone()).collect();
    uuids.iter().for_each(|uuid| devices.run_self_test(uuid));
    let (all, checks) = (devices.inventory(), devices.self_test_results());
    let passed: Vec<_> = uuids.iter().map(|uuid| checks[uuid].passed).collect();
    let (well, ill, unknown) = (Some(true), Some(false), None);
    assert_eq!(passed, [well, ill, ill, ill, ill, unknown], "{checks:#?}");
    assert_eq!((&all[0].health, &all[5].health), (&HealthStatus::Ok, &HealthStatus::Ok));
    assert!(checks[&uuids[0]].copy_rate > checks[&uuids[3]].copy_rate, "{checks:#?}");
    let said = |index: usize| match &all[index].health {
        HealthStatus::Faulty(why) => format!("withheld: {why}"),
        HealthStatus::Warned(why) => format!("warned: {why}"),
        other => panic!("{other:?}"),
    };
    assert!(
        said(1).starts_with("withheld: the device returns wrong results: 1 of 4096 sums"),
        "{}",
        said(1)
    );
    assert!(said(2).starts_with("withheld: the self-test failed with an error"));
    assert!(said(3).starts_with("warned: host-to-device copies are slower"), "{}", said(3));
    assert!(
        said(4).starts_with("withheld: ") && said(4).contains("CUDA_ERROR_NO_DEVICE"),
        "{}",
        said(4)
    );
    let awaits: Vec<_> = uuids.iter().map(|uuid| devices.awaits_self_test(uuid)).collect();
    assert_eq!(awaits, [false, false, true, false, false, false]);

    // A passing test clears an earlier failure, but wrong results are cleared only by a reset.
    scene.gpus.iter_mut().for_each(|gpu| gpu.compute = ComputeBehavior::Rightly);
    host.play(&scene);
    uuids.iter().for_each(|uuid| devices.run_self_test(uuid));
    let ill =
        |all: &[DeviceInfo]| all.iter().filter(|info| info.health != HealthStatus::Ok).count();
    assert_eq!(ill(&devices.inventory()), 1, "{:#?}", devices.inventory());
    scene.gpus[1].millijoules = Some(17);
    host.play(&scene);
    until(&devices, "a reset", |all| ill(all) == 0);
}

#[test]
#[ignore = "long: waits out the self-test timeout"]
fn gpu_self_test_is_preempted_by_worker_and_hang_is_a_symptom() {
    let host = Host::new(&DriverScenario::of([FakeGpu {
        compute: ComputeBehavior::Hangs,
        ..FakeGpu::new(0)
    }]));
    let devices = host.open();
    let uuid = devices.inventory()[0].uuid.clone();
    let begun = Instant::now();
    std::thread::scope(|scope| {
        let checking = scope.spawn(|| devices.run_self_test(&uuid));
        wait_for("the self-test to hang", SOON, || {
            std::fs::metadata(host.scene().with_extension("hangs"))
                .map_err(|error| error.to_string())
        });
        assert!(!checking.is_finished(), "it hangs");
        devices.set_holder(&uuid, Some(worker()));
    });
    // Not scaled: this is the self-test's own timeout.
    assert!(begun.elapsed() < Duration::from_secs(60), "it was waited for");
    assert_eq!(
        (devices.inventory()[0].health.clone(), devices.self_test_results().len()),
        (HealthStatus::Ok, 0)
    );
    // Run the test while the worker holds the device, as happens when a worker finishes.
    devices.run_self_test(&uuid);
    let all = devices.inventory();
    assert!(faulty(&all[0]).is_some_and(|why| why.contains("self-test timed out")), "{all:?}");
    assert_eq!(
        devices.workload_impact(&worker()).expect("it is hit").0,
        WorkloadImpact::FailureExcused
    );
}
