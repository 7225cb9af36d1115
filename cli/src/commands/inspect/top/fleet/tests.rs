//! Tests for the layout and content of the `runyard top` screen.

use super::*;

fn look(width: Option<u16>) -> RenderOptions {
    RenderOptions { now_ms: 10_000_000, wide: false, width, color: false }
}

/// Builds a node with one device per entry: allocated to the given worker at the given utilization,
/// or free for `None`.
fn node(name: &str, devices: &[Option<(&str, f64)>]) -> v1::Node {
    let device = |(index, held): (usize, &Option<(&str, f64)>)| v1::Device {
        index: index as u32,
        model: "NVIDIA H100 80GB HBM3".into(),
        held_by: held.map_or(String::new(), |(worker, _)| worker.into()),
        last: Some(v1::DeviceSample {
            utilization_ratio: Some(held.map_or(0.0, |(_, busy)| busy)),
            ..Default::default()
        }),
        ..Default::default()
    };
    let mut workers: Vec<String> =
        devices.iter().flatten().map(|(worker, _)| (*worker).to_owned()).collect();
    workers.dedup();
    v1::Node {
        name: name.into(),
        liveness: "ready".into(),
        eligibility: "open".into(),
        health: "ok".into(),
        cpu_milli: 64_000,
        cpu_milli_used: 8_000 * workers.len() as u64,
        memory_bytes: 512_000_000_000,
        memory_bytes_used: 32_000_000_000 * workers.len() as u64,
        devices: devices.iter().enumerate().map(device).collect(),
        workers,
        ..Default::default()
    }
}

fn run(name: &str, stage: &str, state: &str, age_ms: u64) -> v1::Run {
    v1::Run {
        project: "default".into(),
        name: name.into(),
        state: "running".into(),
        created_ms: 10_000_000 - age_ms,
        started_ms: 10_000_000 - age_ms,
        principal: "ada".into(),
        stages: vec![v1::Stage { name: stage.into(), state: state.into(), ..Default::default() }],
        ..Default::default()
    }
}

#[test]
fn shares_count_in_proportion_for_each_of_their_workers() {
    let mut shared = node("gpu-01", &[Some(("a-1/train.1:0", 0.9)), None]);
    shared.workers.push("b-1/train.1:0".into());
    let share = |(worker, thousandths): (&String, u32)| v1::DeviceShare {
        worker: worker.clone(),
        thousandths,
        ..Default::default()
    };
    shared.devices[0].shares = shared.workers.iter().zip([500, 250]).map(share).collect();
    let fleet = FleetSnapshot::new(1, 10_000_000, vec![shared], Vec::new());
    let held: Vec<u64> = fleet.workloads().values().map(|work| work.gpu_thousandths).collect();
    assert_eq!(held, [500, 250]);
    let text = fleet.text(&look(None)).expect("it has a text");
    assert!(text.contains("0.75 of 2 GPUs in use") && text.contains("% (0.75)"), "{text}");
}

fn fleet() -> FleetSnapshot {
    let train = |rank: u32| format!("churn-7/train[{rank}].1:0");
    let (first, second) = (train(0), train(1));
    let mut busy = vec![Some((first.as_str(), 0.97)); 4];
    busy.extend([Some((second.as_str(), 0.01)), None, None, None]);
    let mut ill = node("gpu-02", &[None; 8]);
    ill.devices[3].health = "XID 79: it has fallen off the bus; start the host anew".into();
    ill.health = "1 of 8 devices unhealthy".into();
    ill.devices[4].busy = "pid 17, bob".into();
    let mut away = node("gpu-03", &[Some(("churn@3/replica[0].1:0", 0.4)), None]);
    away.liveness = "unreachable".into();
    let runs = vec![
        run("digits-43", "eval", "queued", 60_000),
        run("digits-42", "train", "queued", 600_000),
        run("churn-7", "train", "running", 4_000_000),
    ];
    FleetSnapshot::new(7, 10_000_000, vec![node("gpu-01", &busy), ill, away], runs)
}

#[test]
fn the_screen_at_80_and_140_columns() {
    for (width, rows) in [(80, 24), (140, 40)] {
        let text = fleet().render_screen(&look(Some(width)), rows, "q to quit");
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines.len() <= rows, "{text}");
        assert!(lines.iter().all(|line| line.chars().count() <= width.into()), "{text}");
        insta::assert_snapshot!(format!("the_screen_at_{width}_columns"), text);
    }
}

#[test]
fn top_shows_queued_tasks_taints_and_deployments() {
    let mut sweep = run("churn-9", "train", "running", 60_000);
    sweep.stages[0].reason = "58 tasks queued".into();
    let mut kept = node("gpu-01", &[Some(("churn@3/replica[0].1:0", 0.4))]);
    kept.taints = vec!["dedicated=vision".into()];
    let revision = v1::Revision {
        number: 3,
        created_ms: 10_000_000 - 120_000,
        run: "churn-7".into(),
        ..Default::default()
    };
    let deployment = v1::Deployment {
        project: "default".into(),
        name: "churn".into(),
        revisions: vec![revision],
        ..Default::default()
    };
    let fleet = FleetSnapshot::new(7, 10_000_000, vec![kept], vec![sweep]);
    let text =
        FleetSnapshot { deployments: vec![deployment], ..fleet }.text(&look(None)).expect("a text");
    for part in ["58 tasks queued", "tainted (dedicated=vision)", "2m00s", "churn-7"] {
        assert!(text.contains(part), "{part}:\n{text}");
    }
}

#[test]
fn a_node_whose_clock_is_wrong_is_warned_of_and_not_ill() {
    let warned = v1::Node { warning: "its clock is 12s behind".into(), ..node("gpu-01", &[None]) };
    let text =
        FleetSnapshot::new(7, 1, vec![warned], Vec::new()).text(&look(None)).expect("a text");
    assert!(text.contains("! its clock is 12s behind"), "{text}");
}

#[test]
fn top_separates_same_named_runs_of_different_projects() {
    let holders = [Some(("churn-7/train.1:0", 0.9)), Some(("vision/churn-7/train.1:0", 0.8))];
    let mut other = run("churn-7", "train", "running", 60_000);
    (other.project, other.principal) = ("vision".into(), "eve".into());
    let both = FleetSnapshot::new(7, 10_000_000, vec![node("gpu-01", &holders)], vec![other]);
    assert_eq!(both.names(), ["churn-7/train", "vision/churn-7/train"]);
    let text = both.text(&look(None)).expect("a text");
    let line = |name: &str| text.lines().find(|line| line.starts_with(name)).expect("a line");
    assert!(!line("churn-7/train").contains("eve"), "{text}");
    assert!(line("vision/churn-7/train").contains("eve"), "{text}");
}

#[test]
fn a_large_cluster_fits_a_small_terminal_and_says_what_is_left_out() {
    let mut large = fleet();
    large.nodes.extend((4..500).map(|number| node(&format!("gpu-{number:03}"), &[None; 16])));
    let text = large.render_screen(&look(Some(80)), 24, "q to quit");
    assert!(text.lines().count() <= 24, "{text}");
    assert!(
        text.contains(" more\n") && text.contains("RUNNING") && text.contains("WAITS"),
        "{text}"
    );
    // Nodes that need attention stay visible.
    assert!(text.contains("gpu-02") && text.contains("gpu-03"), "{text}");

    // These are still more nodes than rows.
    large.nodes.truncate(40);
    for rows in 0..30 {
        let text = large.render_screen(&look(Some(40)), rows, "");
        assert!(text.lines().count() <= rows.max(1), "{rows} rows:\n{text}");
    }
}

#[test]
fn an_empty_cluster_has_a_screen_and_a_document() {
    let empty = FleetSnapshot::new(1, 1, Vec::new(), Vec::new());
    assert_eq!(empty.text(&look(None)).expect("a text"), "0 nodes, 0 of 0 GPUs in use, 0 runs\n");
    let document = fleet().json().expect("a document");
    assert_eq!(
        (&document["index"], document["nodes"].as_array().expect("nodes").len()),
        (&7.into(), 3)
    );
    assert_eq!(document["runs"][2]["name"], "churn-7");
    assert_eq!(fleet().names(), ["churn-7/train", "churn@3/replica"]);
}
