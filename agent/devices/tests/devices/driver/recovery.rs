//! Tests errors that need a reset or a reboot, and what counts as a reset.

use super::*;

/// Returns what has happened to the first device or its node.
fn state(devices: &DeviceManager) -> &'static str {
    match devices.inventory()[0].health {
        _ if devices.drain_reason().is_some() => "drained",
        HealthStatus::Faulty(_) => "withheld",
        HealthStatus::Warned(_) => "warned",
        HealthStatus::Busy(_) => "busy",
        HealthStatus::Ok => "ok",
    }
}

#[test]
fn kernel_log_lines_withhold_devices_according_to_severity() {
    let mut scene = DriverScenario::of([FakeGpu::new(0)]);
    let host = Host::new(&scene);
    host.log_text(0, "Linux version 6.8.0");
    let xid = |text: &str| format!("NVRM: Xid (PCI:0000:10:00): {text}");
    let sxid = |text: &str| format!("nvidia-nvswitch0: SXid (PCI:0000:a9:00.0): {text}");
    let changed = |to: &str| xid(&format!("154, GPU recovery action changed from {to}"));
    let mut cases = vec![
        (sxid("23001, Data {0x50610002, 0x10100030}"), "ok"),
        (sxid("12028, Non-fatal, Link 32 egress non-posted PRIV error (First)"), "warned"),
        (sxid("20034, Fatal, Link 30 LTSSM Fault Up"), "warned"),
        (sxid("23001, Fatal, Link 4 egress crossbar overflow"), "drained"),
        (xid("145, RLW_CTRL Nonfatal XC0 i0 Link 00 (0x00000003 0x80000000)"), "warned"),
        (xid("149, NETIR_LINK_EVT  Fatal   XC0 i0 Link 00 (0x025001c6 0x00000000)"), "withheld"),
        (changed("0x0 (None) to 0x1 (GPU Reset Required)"), "withheld"),
        (changed("0x0 (None) to 0x2 (Node Reboot Required)"), "drained"),
        (changed("0x2 (Node Reboot Required) to 0x0 (None)"), "warned"),
    ];
    let resets = [110, 136, 143, 150, 155, 156, 158];
    cases.extend(resets.map(|number| (xid(&format!("{number}, pid=7")), "withheld")));
    let devices = host.open();
    for (line, (text, expected)) in (1..).zip(cases) {
        host.log_text(line, &text);
        devices.poll_now();
        assert_eq!(state(&devices), expected, "{text}");
        // A reset clears the fault before the next case.
        scene.gpus[0].millijoules = Some(1_000 - line);
        host.play(&scene);
        devices.poll_now();
        assert!(["ok", "warned"].contains(&state(&devices)), "{text}");
    }
    let past = devices.past_errors().expect("a log");
    assert_eq!(past[0].device, "NVSwitch 0000:a9:00");
}

#[test]
fn recovery_action_of_driver_withholds_device_until_it_is_none() {
    let with =
        |action| DriverScenario::of([FakeGpu { recovery_action: Some(action), ..FakeGpu::new(0) }]);
    let host = Host::new(&with(0));
    let devices = host.open();
    devices.set_holder(&FakeGpu::new(0).uuid, Some(worker()));
    for (action, expected) in [(1, "withheld"), (2, "drained"), (3, "withheld"), (4, "withheld")] {
        host.play(&with(action));
        devices.poll_now();
        assert_eq!(state(&devices), expected, "{action}");
        assert_eq!(
            devices.workload_impact(&worker()).expect("it is hit").0,
            WorkloadImpact::FailureExcused
        );
        host.play(&with(0));
        devices.poll_now();
        assert_eq!(state(&devices), "ok", "{action}");
    }
}

#[test]
fn wrong_results_survive_agent_restart_without_persistence_mode() {
    let mut scene = DriverScenario::of([FakeGpu {
        persistence_mode: Some(false),
        compute: ComputeBehavior::Wrongly,
        ..FakeGpu::new(0)
    }]);
    let host = Host::new(&scene);
    host.open().run_self_test(&scene.gpus[0].uuid);
    // The driver shut the device down when the agent closed it.
    scene.gpus[0].millijoules = Some(17);
    host.play(&scene);
    let devices = host.open();
    devices.poll_now();
    assert_eq!(state(&devices), "withheld");
}
