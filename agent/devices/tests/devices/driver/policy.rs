//! Tests which GPUs take work: the owner's selection, and the limits for use by others.

use runyard_devices::GpuPolicy;
use runyard_fake_driver::profiles;

use super::*;

fn open(host: &Host, policy: GpuPolicy) -> DeviceManager {
    let devices = DeviceManager::start(&DevicesConfig { policy, ..host.config() }).expect("opened");
    devices.wait_for_first_poll(SOON).expect("polled");
    devices
}

fn selecting(list: &str) -> GpuPolicy {
    GpuPolicy { selection: list.parse().expect("a list"), ..GpuPolicy::default() }
}

/// Returns the indexes of the devices that take work.
fn offered(devices: &DeviceManager) -> Vec<u32> {
    let all = devices.inventory();
    all.iter().filter(|info| info.health == HealthStatus::Ok).map(|info| info.index).collect()
}

#[test]
fn idle_gpus_of_real_machines_take_work_even_if_they_were_emptier_before() {
    let mut scene = DriverScenario::of([
        profiles::dgx_spark(0),
        FakeGpu { memory_used_bytes: 0, ..profiles::linux_desktop(1) },
        profiles::remote_desktop(2),
        profiles::wsl(3),
        profiles::wsl_with_xwayland(4),
        profiles::grace_hopper(5),
    ]);
    let host = Host::new(&scene);
    let devices = open(&host, GpuPolicy::default());
    scene.gpus[1] = profiles::linux_desktop(1);
    host.play(&scene);
    devices.poll_now();

    assert_eq!(offered(&devices), [0, 1, 2, 3, 4, 5]);
    assert!(scene.gpus.iter().all(|gpu| devices.occupying_processes(&gpu.uuid).is_none()));
    let host_memory = nix::sys::sysinfo::sysinfo().expect("a size").ram_total();
    assert_eq!(devices.inventory()[0].memory, Some(ByteSize(host_memory)));
}

#[test]
fn gpu_is_busy_above_the_limits_which_the_owner_can_change() {
    let gpu = |number, process_mib: Option<u64>, used_mib: u64| FakeGpu {
        processes: vec![GpuProcess { pid: 1, memory_bytes: process_mib.map(|mib| mib << 20) }],
        memory_used_bytes: used_mib << 20,
        ..FakeGpu::new(number)
    };
    let quarter = 20 << 10;
    let host = Host::new(&DriverScenario::of([
        gpu(0, Some(512), 512 + quarter),
        gpu(1, Some(513), 513),
        gpu(2, Some(512), 513 + quarter),
        gpu(3, None, 600),
    ]));
    let with = |policy| offered(&open(&host, policy));
    assert_eq!(with(GpuPolicy::default()), [0]);
    assert_eq!(
        with(GpuPolicy { busy_process_memory: ByteSize(1 << 30), ..GpuPolicy::default() }),
        [0, 1, 3]
    );
    assert_eq!(with(GpuPolicy { busy_unlisted_percent: 26, ..GpuPolicy::default() }), [0, 2]);
}

#[test]
fn unselected_gpus_are_hidden_and_never_offered() {
    let mut scene = DriverScenario::of((0..4).map(FakeGpu::new));
    let uuid = |number| FakeGpu::new(number).uuid;
    let host = Host::new(&scene);
    let devices = open(&host, selecting(&format!("1,{},7,GPU-0", uuid(3))));
    assert_eq!((offered(&devices), devices.inventory().len()), (vec![1, 3], 2));
    assert_eq!(devices.unmatched_names(), ["7", "GPU-0"]);
    assert!(devices.files_of_other_devices(&[uuid(1)]).contains(&"/dev/nvidia0".into()));

    // A worker from before the selection keeps its GPU, which takes no further share.
    devices.set_holder(&uuid(0), Some(worker()));
    assert_eq!((offered(&devices), devices.inventory().len()), (vec![1, 3], 3));
    devices.set_holder(&uuid(0), None);

    scene.xids.push(XidEvent { uuid: uuid(0), number: 79 });
    host.play(&scene);
    until(&devices, "XID 79", |_| faulty(&devices.host_devices()[0]).is_some());
    assert_eq!(devices.drain_reason(), None);

    // The driver renumbers the remaining GPUs.
    scene.gpus.remove(0);
    host.play(&scene);
    devices.poll_now();
    let uuids: Vec<_> = devices.inventory().into_iter().map(|info| info.uuid).collect();
    assert_eq!(uuids, [uuid(1), uuid(3)]);
}

#[test]
fn mig_instances_are_selected_singly_or_by_their_gpu() {
    let slice = |uuid: &str| MigInstance {
        uuid: uuid.into(),
        name: "MIG 3g.40gb".into(),
        memory_bytes: 40 << 30,
        memory_used_bytes: 0,
    };
    let slices = Some(vec![slice("MIG-a1"), slice("MIG-b1")]);
    let host = Host::new(&DriverScenario::of([FakeGpu { slices, ..FakeGpu::new(0) }]));
    for (list, count) in [("0", 2), ("MIG-b", 1), ("none", 0)] {
        assert_eq!(offered(&open(&host, selecting(list))).len(), count, "{list}");
    }
}
