//! Tests that the CLI and agents move packs by presigned URL, and that the metrics show it.

use std::process::Command;

use runyard_harness::{Cluster, S3Server, skip_without, write_files};

const BINARY: &str = env!("CARGO_BIN_EXE_runyard");
const FILE_BYTES: u64 = 3_000_000;

const PIPELINE: &str = r#"version: 3
name: direct
defaults: { resources: { cpu: 0.5 } }
stages:
  make:
    run: env > variables; head -c 3000000 /dev/urandom > data
    outputs: { data: data, variables: variables }
"#;

#[test]
fn packs_bypass_the_coordinator_unless_that_is_switched_off() {
    if skip_without(&["curl"]) {
        return;
    }
    let Some(s3) = S3Server::minio() else { return };
    let cluster =
        Cluster::builder(BINARY).agents(1).blobs_in(s3.url("blobs"), s3.variables()).start();
    let folder = cluster.folder("direct");
    write_files(&folder, &[("runyard.yaml", PIPELINE)]);
    let cli =
        |line: &str| cluster.cli(&folder, &line.split(' ').collect::<Vec<_>>()).exits(0).stdout;
    let ca = cluster.root().join("metrics-ca.pem");
    fs_err::write(&ca, cli("cert ca")).expect("it is written");
    cli("user set prometheus --role viewer --all-projects");
    let bearer = format!("authorization: Bearer {}", cli("token create user prometheus").trim());
    let metric = |series: &str| -> u64 {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail", "--noproxy", "*", "-H", &bearer, "--cacert"]).arg(&ca);
        let output = curl
            .arg(format!("https://{}/metrics", cluster.address()))
            .output()
            .expect("curl starts");
        let text = String::from_utf8_lossy(&output.stdout);
        let samples = text.lines().filter(|line| line.starts_with(series));
        let values = samples.map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        values.sum::<Option<u64>>().expect("whole numbers")
    };

    cli("run --wait");
    assert_eq!(metric("runyard_direct_uploads_total{result=\"stored\"}"), 1);
    cli("artifacts get direct-1/make --into direct");
    assert!(metric("runyard_presigned_bytes_total") >= FILE_BYTES);
    assert!(metric("runyard_artifact_bytes_total") < FILE_BYTES);
    let variables =
        fs_err::read_to_string(folder.join("direct/make/variables/variables")).expect("an output");
    assert!(!variables.contains(&s3.variables()["AWS_SECRET_ACCESS_KEY"]), "a stage has no key");

    let mut relayed =
        cluster.command(&folder, &["artifacts", "get", "direct-1/make", "--into", "relayed"]);
    let output = relayed.env("RUNYARD_DIRECT_TRANSFERS", "0").output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    assert!(metric("runyard_artifact_bytes_total") >= FILE_BYTES);
    let read =
        |name: &str| fs_err::read(folder.join(name).join("make/data/data")).expect("an output");
    assert!(read("direct") == read("relayed"));
}
