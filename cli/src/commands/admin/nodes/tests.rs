//! Tests for `runyard nodes`: table and detail output, taint parsing and drain status.

use super::*;

fn look() -> RenderOptions {
    RenderOptions { now_ms: 100_000, wide: false, width: None, color: false }
}

fn device(index: u32, held_by: &str) -> v1::Device {
    v1::Device {
        index,
        uuid: format!("GPU-{index}"),
        model: "simulated-gpu".into(),
        memory_bytes: 24_000_000_000,
        simulated: true,
        held_by: held_by.into(),
        last: Some(v1::DeviceSample {
            at_ms: 99_000,
            utilization_ratio: Some(0.93),
            memory_used_bytes: Some(12_000_000_000),
            temperature_celsius: None,
            power_watts: Some(250.4),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn node() -> v1::Node {
    v1::Node {
        name: "gpu-01".into(),
        liveness: "unreachable".into(),
        eligibility: "cordoned".into(),
        reason: "new fan".into(),
        cpu_milli: 16_000,
        cpu_milli_used: 2_500,
        memory_bytes: 64_000_000_000,
        memory_bytes_used: 8_000_000_000,
        devices: vec![device(0, "digits-1/train.1:0"), device(1, "")],
        isolation: "process: PID namespace, cgroup v2".into(),
        workers: vec!["digits-1/train.1:0".into(), "digits-1/train.2:0".into()],
        orphans: vec!["old-1/train.1:0".into()],
        wedged: vec![v1::WedgedWorker {
            key: "digits-1/train.1:0".into(),
            why: "python (pid 7, D) outlived SIGKILL".into(),
            since_ms: 60_000,
        }],
        last_seen_ms: 85_000,
        ..Default::default()
    }
}

#[test]
fn liveness_eligibility_and_health_are_three_columns() {
    let nodes = NodeList(IndexedList { raft_index: 3, items: vec![node()] });
    insta::assert_snapshot!(nodes.table(&look()).render(&look()));
}

/// An 80-column terminal truncates neither the reason why a node is unschedulable nor its GPUs.
#[test]
fn node_details_move_below_row_on_narrow_terminal() {
    let mut ill = node();
    ill.health = "its disk is full: 1 GB free, 2 GB needed in /var/lib/runyard; 90 GB by files that are not Runyard's".into();
    for device in &mut ill.devices {
        device.model = "NVIDIA RTX PRO 6000 Blackwell Server Edition".into();
        device.simulated = false;
    }
    let well = v1::Node {
        name: "gpu-02".into(),
        liveness: "ready".into(),
        eligibility: "open".into(),
        health: "ok".into(),
        reason: String::new(),
        ..ill.clone()
    };
    let nodes = NodeList(IndexedList { raft_index: 3, items: vec![ill, well] });
    let look = RenderOptions { width: Some(80), ..look() };
    let shown = nodes.table(&look).render(&look);
    assert!(
        shown.lines().all(|line| line.chars().count() <= 80) && !shown.contains('…'),
        "{shown}"
    );
    insta::assert_snapshot!(shown);
}

#[test]
fn node_list_names_gpus_needing_attention() {
    let mut node = node();
    node.devices[1].sign = "XID 63: a bad row of its memory will be replaced".into();
    let nodes = NodeList(IndexedList { raft_index: 3, items: vec![node] });
    let listed = nodes.table(&look()).render(&look());
    assert!(listed.contains("! see GPU 1 "), "{listed}");
}

#[test]
fn a_node_whose_clock_is_wrong_is_warned_of_and_not_ill() {
    let node = v1::Node { warning: "its clock is 12s behind".into(), ..node() };
    let shown =
        crate::commands::inspect::describe::NodeView(node.clone()).text(&look()).expect("text");
    let listed =
        NodeList(IndexedList { raft_index: 3, items: vec![node] }).table(&look()).render(&look());
    assert!(listed.contains("! its clock is 12s behind"), "{listed}");
    assert!(shown.contains("problems\n  its clock is 12s behind"), "{shown}");
}

#[test]
fn taints_use_kubectl_syntax_and_support_only_no_schedule() {
    let of = |text: &str| build_taint_request("n1".into(), &[text.to_owned()]);
    let put = |text| of(text).expect("it is one").add;
    assert_eq!(put("dedicated=vision"), ["dedicated=vision"]);
    assert_eq!(put("dedicated=vision:NoSchedule"), ["dedicated=vision"]);
    assert_eq!(of("dedicated-").expect("it is one").remove, ["dedicated"]);
    let refused = of("dedicated=vision:NoExecute").expect_err("there is none").render();
    assert!(refused.contains("nodes drain"), "{refused}");
}

#[test]
fn taint_with_a_value_is_removed_by_its_key() {
    for text in ["dedicated=vision-", "dedicated=vision:NoSchedule-", "dedicated:NoSchedule-"] {
        let request = build_taint_request("n1".into(), &[text.to_owned()]).expect("a removal");
        assert_eq!(request.remove, ["dedicated"], "{text}");
        assert!(request.add.is_empty(), "{text}");
    }
}

#[test]
fn removing_missing_taint_is_rejected() {
    let taints = ["dedicated=vision".to_owned(), "new".to_owned()];
    let keys = |keys: &[&str]| keys.iter().map(|key| (*key).to_owned()).collect::<Vec<_>>();
    assert!(missing_key_error("gpu-01", "taint", &taints, &keys(&["new", "dedicated"])).is_none());
    let refused = missing_key_error("gpu-01", "taint", &taints, &keys(&["new", "nope"]));
    let refused = refused.expect("it has no such taint").render();
    assert!(
        refused.contains("no taint `nope`") && refused.contains("dedicated=vision"),
        "{refused}"
    );
}

#[test]
fn node_taints_are_shown_with_eligibility_reason() {
    let node = v1::Node { taints: vec!["dedicated=vision".into()], ..node() };
    assert_eq!(eligibility_reason_and_taints(&node), "new fan; tainted dedicated=vision");
}

#[test]
fn a_node_is_described_with_its_devices_and_orphans() {
    let view = crate::commands::inspect::describe::NodeView(node());
    insta::assert_snapshot!(view.text(&look()).expect("text"));
}

#[test]
fn gpu_topology_is_shown_in_wide_output() {
    let mut node = node();
    node.devices[0].topology = [(1, "PIX".to_owned())].into();
    node.devices[1].topology = [(0, "PIX".to_owned())].into();
    node.devices[0].nvlink_peers = vec!["00000000:11:00.0".into()];
    node.devices[1].pci = "00000000:11:00.0".into();
    let look = RenderOptions { wide: true, ..look() };
    let shown = |node: &v1::Node| {
        crate::commands::inspect::describe::NodeView(node.clone()).table(&look).render(&look)
    };
    let told = shown(&node);
    assert!(told.contains("1:NV") && told.contains("0:PIX"), "{told}");
    for device in &mut node.devices {
        device.nvlink_peers = vec!["00000000:C5:00.0".into()];
    }
    let told = shown(&node);
    assert!(told.contains("1:NV") && told.contains("0:NV"), "they share an NVSwitch: {told}");
}

#[test]
fn node_with_orphans_is_not_empty_and_suggests_stop_orphan() {
    let mut node = node();
    node.workers.clear();
    assert!(!is_drained(&node));
    let waits = awaited_worker_lines(&node);
    assert_eq!(waits.len(), 1);
    assert!(waits[0].contains("nodes stop-orphan gpu-01 old-1/train.1:0"), "{waits:?}");
    node.orphans.clear();
    assert!(is_drained(&node) && awaited_worker_lines(&node).is_empty());
}
