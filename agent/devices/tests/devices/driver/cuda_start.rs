//! Tests hosts on which the driver lists GPUs but CUDA does not start.

use super::*;

#[test]
fn gpu_is_never_offered_while_cuda_is_not_ready_and_recovers_by_itself() {
    let gpu =
        |number, code| FakeGpu { compute: ComputeBehavior::NoCuda(code), ..FakeGpu::new(number) };
    let host = Host::new(&DriverScenario::of([gpu(0, 802), gpu(1, 804), gpu(2, 999)]));
    let devices = DeviceManager::start(&host.config()).expect("opened");
    let all = until(&devices, "all to be withheld", |all| {
        let is_offered =
            |info: &DeviceInfo| matches!(info.health, HealthStatus::Ok | HealthStatus::Warned(_));
        assert!(!all.iter().any(is_offered), "{all:?}");
        all.iter().filter_map(faulty).count() == 3
    });
    let why = faulty(&all[0]).expect("withheld");
    assert!(
        why.contains("SYSTEM_NOT_READY (802)") && why.contains("nvidia-fabricmanager"),
        "{why}"
    );

    host.play(&DriverScenario::of([FakeGpu::new(0), gpu(1, 804), FakeGpu::new(2)]));
    let all = until(&devices, "CUDA to start", |all| {
        devices.poll_now();
        all[0].health == HealthStatus::Ok && all[2].health == HealthStatus::Ok
    });
    assert!(faulty(&all[1]).is_some(), "{all:?}");
}

#[test]
fn holder_is_excused_if_cuda_stops_being_ready() {
    let mut scene = DriverScenario::of([FakeGpu::new(0)]);
    let host = Host::new(&scene);
    let devices = host.open();
    let uuids = [scene.gpus[0].uuid.clone()];
    devices.set_holder(&uuids[0], Some(worker()));
    devices.probe_cuda(&uuids);
    assert_eq!(devices.workload_impact(&worker()), None);
    scene.gpus[0].compute = ComputeBehavior::NoCuda(802);
    host.play(&scene);
    devices.probe_cuda(&uuids);
    assert_eq!(
        devices.workload_impact(&worker()).expect("it is hit").0,
        WorkloadImpact::FailureExcused
    );
    assert!(faulty(&devices.inventory()[0]).is_some());
}

#[test]
fn cuda_that_broke_on_an_idle_gpu_is_found_by_repeating_an_old_probe() {
    let mut scene = DriverScenario::of([FakeGpu::new(0)]);
    let host = Host::new(&scene);
    let devices = host.open();
    let uuids = [scene.gpus[0].uuid.clone()];
    until(&devices, "the offer", |all| all.iter().any(|info| info.health == HealthStatus::Ok));
    scene.gpus[0].compute = ComputeBehavior::NoCuda(999);
    host.play(&scene);

    let fault = |age_ms| devices.cuda_fault(&uuids, runyard_types::DurationMs(age_ms));
    assert_eq!(fault(u64::MAX), None, "a recent probe is not repeated");
    assert!(fault(0).expect("CUDA is broken").contains("(999)"));
}

#[test]
fn gpu_is_offered_if_libcuda_is_missing_or_a_stub() {
    let stub = FakeGpu { compute: ComputeBehavior::NoCuda(34), ..FakeGpu::new(0) };
    let host = Host::new(&DriverScenario::of([stub]));
    for path in [library(), host.dir.path().join("missing.so")] {
        let config = DevicesConfig { cuda_library: Some(path), ..host.config() };
        let devices = DeviceManager::open(&config).expect("opened");
        until(&devices, "the offer", |all| all.iter().any(|info| info.health == HealthStatus::Ok));
    }
}

#[test]
fn driver_error_is_kept_until_the_driver_starts() {
    let host = Host::new(&DriverScenario { unloaded: true, ..DriverScenario::default() });
    let devices = host.open();
    until(&devices, "the reason", |_| {
        devices.driver_error().is_some_and(|reason| reason.contains("not loaded"))
    });

    host.play(&DriverScenario::of([FakeGpu::new(0)]));
    until(&devices, "the GPU", |all| all.len() == 1);
    assert_eq!(devices.driver_error(), None);
}

#[test]
fn cuda_symptom_in_the_records_of_an_older_agent_is_read() {
    let read = serde_json::from_str(r#""NoCuda""#).ok();
    assert_eq!(read, Some(runyard_devices::health::Symptom::CudaNotReady));
}
