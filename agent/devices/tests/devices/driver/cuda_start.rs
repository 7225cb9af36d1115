//! Tests hosts on which the driver lists GPUs but CUDA does not start.

use super::*;

#[test]
fn gpu_is_never_offered_while_cuda_is_not_ready_and_recovers_by_itself() {
    let gpu =
        |number, code| FakeGpu { compute: ComputeBehavior::NoCuda(code), ..FakeGpu::new(number) };
    let host = Host::new(&DriverScenario::of([gpu(0, 802), gpu(1, 803)]));
    let devices = DeviceManager::start(&host.config()).expect("opened");
    let all = until(&devices, "both to be withheld", |all| {
        let is_offered =
            |info: &DeviceInfo| matches!(info.health, HealthStatus::Ok | HealthStatus::Warned(_));
        assert!(!all.iter().any(is_offered), "{all:?}");
        all.iter().filter_map(faulty).count() == 2
    });
    let why = faulty(&all[0]).expect("withheld");
    assert!(
        why.contains("SYSTEM_NOT_READY (802)") && why.contains("nvidia-fabricmanager"),
        "{why}"
    );

    host.play(&DriverScenario::of([FakeGpu::new(0), gpu(1, 803)]));
    let all = until(&devices, "CUDA to start", |all| {
        devices.poll_now();
        all[0].health == HealthStatus::Ok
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
