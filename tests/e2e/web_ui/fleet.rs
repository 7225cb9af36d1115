//! Tests the fleet screen: GPUs, the queue and shares.

use runyard_harness::{Cluster, write_files};

use super::{BINARY, EVIL, WebUi, user_token};
use crate::gpus::Host;

/// Five tasks that each hold a GPU until the barrier is released.
const PIPELINE: &str = r#"version: 3
name: grid
stages:
  train:
    matrix: { axes: { n: [1, 2, 3, 4, 5] } }
    resources: { gpu: 1, cpu: 0.1 }
    run: while [ ! -e hold/go ]; do sleep 0.1; done
    inputs: { hold: { from: "mount:HOLD", at: hold } }
"#;

#[test]
#[ignore = "long: starts a browser and waits for a node to become unreachable"]
fn fleet_shows_idle_unknown_and_stale_gpus_the_queue_and_shares() {
    let mut cluster = Cluster::builder(BINARY).agents(1).gpus(1).start();
    let Some(mut ui) = WebUi::as_admin(&cluster) else { return };
    let mut host = Host::join(&cluster, 1, 2);
    host.play(|scene| {
        scene.gpus[0].utilization_percent = Some(0);
        scene.gpus[1].utilization_percent = None;
    });
    cluster.wait_nodes("ready", 2);
    let folder = cluster.folder("repository");
    write_files(&folder, &[("runyard.yaml", &cluster.hold().named_in(PIPELINE))]);
    cluster.cli(&folder, &["run", "-d"]).exits(0);

    ui.go("/nodes");
    ui.wait_for_texts(".gpu .chip", &["allocated but idle", "allocated", "busy"]);
    ui.wait_for_texts("[aria-label=gpu-1] .gpu .gauge:first-child .number", &["0%", "unknown"]);
    assert_eq!(ui.count(".gpu-simulated"), 1);
    assert_eq!(ui.count("[aria-label=node-1] .gpu-simulated"), 1);
    assert_eq!(ui.count(".gpu a[href^='#/runs/grid-1']"), 3);
    let holders = ui.texts(".gpu-holder");
    assert_eq!(holders.iter().filter(|it| it.starts_with("by admin, for ")).count(), 3);
    ui.click_text("button", "Idle GPUs");
    ui.wait_for_route("show=idle");
    ui.wait_for_texts(".node h2", &["gpu-1"]);

    ui.go("/fleet?tab=queue");
    ui.wait_for_text("Reserved for grid-1/train[");
    ui.wait_until("document.querySelector('.queue td.wide').innerText.includes('GPUs busy')");
    ui.wait_for_text("Would help: ");
    for width in [390, 1280] {
        ui.resize(width, 1000);
        ui.wait_until(
            "document.querySelector('.queue td.wide').getBoundingClientRect().right <= innerWidth",
        );
    }
    ui.go("/fleet?tab=shares");
    ui.wait_for_texts("[aria-label='Fair share'] td:nth-child(5)", &["3", "3"]);
    ui.wait_for_texts("[aria-label='Fair share'] td:nth-child(6)", &["2", "2"]);

    cluster.cli(&folder, &["nodes", "cordon", "gpu-1", "--reason", EVIL]).exits(0);
    ui.go("/fleet");
    ui.wait_for_text(EVIL);
    ui.assert_harmless();

    // A user of another project sees that GPUs are in use, but not by whom.
    ui.log_in(&user_token(&cluster, "vera", "viewer", "vision"));
    for (route, text) in [("/fleet", "another project"), ("/fleet?tab=queue", "(other projects)")] {
        ui.go(route);
        ui.wait_for_text(text);
        assert!(!ui.text().contains("grid-1"), "{route}");
    }

    // The last reading of a silent node is not shown as the present.
    ui.go("/fleet?show=problems");
    cluster.kill("node-1");
    ui.wait_for_element("[aria-label=node-1] :is(.gpu-stale, .gauge-unknown)");
    assert_eq!(ui.count(".gpu[data-status=busy]"), 0);
    cluster.hold().release();
    ui.assert_harmless();
}
