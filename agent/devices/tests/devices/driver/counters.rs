//! Tests driver readings that need interpretation: counters and process lists.

use super::*;

#[test]
fn pcie_totals_continue_when_driver_counters_wrap() {
    let with = |bytes| DriverScenario::of([FakeGpu { pcie_bytes: Some(bytes), ..FakeGpu::new(0) }]);
    let host = Host::new(&with([(1 << 32) - 10, 7]));
    let devices = host.open();
    devices.poll_now();
    host.play(&with([5, 9]));
    devices.poll_now();
    let sample = &devices.samples()[0];
    assert_eq!(sample.pcie_sent, Some(ByteSize((1 << 32) + 5)));
    assert_eq!(sample.pcie_received, Some(ByteSize(9)));
}

#[test]
fn nvlink_errors_are_summed_by_link_if_driver_has_no_total() {
    let gpu = FakeGpu { nvlinks: vec![0x11, 0x11], replays_by_link: vec![3, 4], ..FakeGpu::new(0) };
    let host = Host::new(&DriverScenario::of([gpu]));
    let devices = host.open();
    assert_eq!(devices.samples()[0].nvlink_errors, Some(7));
}

#[test]
fn process_that_computes_and_draws_is_listed_but_leaves_the_gpu_free() {
    let gpu = |number, bytes: u64| {
        let both = vec![GpuProcess { pid: std::process::id(), memory_bytes: Some(bytes) }];
        FakeGpu {
            processes: both.clone(),
            graphics_processes: both,
            memory_used_bytes: bytes + (4 << 20),
            ..FakeGpu::new(number)
        }
    };
    let host = Host::new(&DriverScenario::of([gpu(0, 9 << 30), gpu(1, 200 << 20)]));
    let devices = host.open();
    let all = devices.inventory();
    assert!(all.iter().all(|info| info.health == HealthStatus::Ok), "{all:?}");
    for sample in devices.samples() {
        assert_eq!(sample.processes.as_ref().map(Vec::len), Some(1), "it may be a worker's");
        assert_eq!(sample.memory_unowned, Some(ByteSize(4 << 20)), "the process counts once");
    }
}
