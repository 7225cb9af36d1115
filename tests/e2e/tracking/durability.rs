//! Tests that tracking data, including buffered points, outlasts planned operations on a cluster.

use std::time::Duration;

use nix::sys::signal::Signal;
use runyard_harness::{HaCluster, HaClusterOptions, S3Server, write_files};

use super::mlflow::LaptopLogin;

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");

fn restart(cluster: &mut HaCluster, name: &str) {
    cluster.signal(name, Signal::SIGTERM);
    cluster.wait_end(name, Duration::from_secs(60));
    cluster.begin(name);
}

#[test]
#[ignore = "long: restarts coordinators and moves the blobs twice"]
fn buffered_points_survive_restarts_handovers_blob_moves_and_collection() {
    let Some(s3) = S3Server::minio() else { return };
    let options = HaClusterOptions {
        own_blobs: true,
        coordinators_env: s3.variables(),
        ..Default::default()
    };
    let mut cluster = HaCluster::start_in(options, BINARY, 1, 0);
    let (root, folder) = (cluster.root().to_owned(), cluster.folder("client"));
    write_files(&folder, &[("next_point.py", include_str!("durability/next_point.py"))]);
    let token = fs_err::read_to_string(cluster.home("c1").join("admin.token")).unwrap();
    let mut step = 0;
    let mut check_and_log = |cluster: &HaCluster| {
        let laptop = LaptopLogin {
            uri: format!("https://{}", cluster.address("c1")),
            token: token.trim().to_owned(),
            ca: root.join("ca.pem").display().to_string(),
        };
        laptop.python("python3", &folder, &["next_point.py", &step.to_string()]).exits(0);
        step += 1;
    };

    check_and_log(&cluster);
    restart(&mut cluster, "c1");
    check_and_log(&cluster);
    let shared = root.join("blobs").display().to_string();
    cluster.cli(&root, &["cluster", "move-blobs", &shared]).exits(0);
    cluster.meet("c1");
    cluster.add("c2");
    cluster.add("c3");
    cluster.wait_voters(3);
    // This also fixes their ports, which they must keep when the next move restarts them.
    for name in cluster.names() {
        restart(&mut cluster, &name);
        cluster.wait_in_step();
    }
    check_and_log(&cluster);
    cluster.cli(&root, &["cluster", "transfer-leader"]).exits(0);
    check_and_log(&cluster);
    cluster.cli(&root, &["cluster", "move-blobs", &s3.url("blobs")]).exits(0);
    cluster.wait_voters(3);
    check_and_log(&cluster);
    let leader = cluster.leader();
    restart(&mut cluster, &leader);
    check_and_log(&cluster);
    cluster.cli(&root, &["storage", "gc", "--grace", "0s"]).exits(0);
    cluster.cli(&root, &["storage", "check"]).exits(0);
    let usage = cluster.cli(&root, &["storage", "du"]).exits(0);
    assert!(usage.stdout.to_lowercase().contains("tracking"), "{usage}");
    check_and_log(&cluster);
}
