//! Checks dependencies between crates against the design's layering. A dependency that is not in
//! the table fails.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// The workspace crates that each crate may depend on, without their prefix `runyard-`.
const ALLOWED: &[(&str, &str)] = &[
    ("runyard-types", ""),
    ("runyard-proto", "types"),
    ("runyard-pipeline-model", "types"),
    ("runyard-pipeline", "pipeline-model text types"),
    ("runyard-evaluation", "tables text types"),
    ("runyard-blobs", "proto s3 support text transport types"),
    ("runyard-telemetry", "proto"),
    ("runyard-transport", "proto types"),
    ("runyard-planted", ""),
    ("runyard-text", ""),
    ("runyard-requirements", "text"),
    ("runyard-s3", ""),
    ("runyard-remote", "pipeline s3 text transport"),
    ("runyard-tables", "text types"),
    ("runyard-checks", "evaluation pipeline tables text"),
    ("runyard-dataset-diff", "blobs checks pipeline remote tables types"),
    ("runyard-examples", "checks pipeline tables text types"),
    ("runyard-capture", "tables text types"),
    ("runyard-capture-job", "blobs capture proto tables types"),
    ("runyard-support", "types"),
    ("runyard-state", "pipeline-model planted types"),
    ("runyard-scheduler", "types"),
    ("runyard-tuning", "pipeline-model types"),
    ("runyard-consensus", "planted"),
    ("runyard-encryption", "pipeline-model state types"),
    ("runyard-replication", "consensus state support telemetry transport types"),
    ("runyard-datadir", "blobs consensus encryption state support transport types"),
    ("runyard-pki", "datadir encryption proto state support transport"),
    (
        "runyard-backup",
        "blobs consensus datadir encryption pki proto replication state support transport types",
    ),
    (
        "runyard-history",
        "blobs evaluation pipeline-model proto replication search state support text \
         transport types",
    ),
    (
        "runyard-leader",
        "blobs consensus encryption examples pipeline planted proto remote replication \
         requirements scheduler state support text transport tuning types",
    ),
    (
        "runyard-stage-cache",
        "blobs leader mlflow pipeline-model replication state support tracking transport types",
    ),
    (
        "runyard-agents",
        "blobs capture leader mlflow pipeline pki proto replication requests scheduler \
         stage-cache state support tracking transport types",
    ),
    (
        "runyard-controllers",
        "agents backup blobs capture capture-job checks ci encryption evaluation history leader \
         mlflow pipeline pki proto replication requests scheduler stage-cache state support \
         tables text tracking transport types",
    ),
    (
        "runyard-cluster",
        "agents backup blobs consensus datadir encryption history leader mlflow pki proto \
         replication requests state support tracking transport types",
    ),
    (
        "runyard-server",
        "agents backup blobs capture ci cluster consensus controllers datadir encryption \
         evaluation forge git history leader mlflow oidc pipeline pki proto replication \
         requests scheduler state support telemetry text tracking transport types web",
    ),
    ("runyard-git", "text transport"),
    ("runyard-forge", ""),
    ("runyard-oidc", "forge"),
    ("runyard-tracking", "blobs search support transport types"),
    ("runyard-search", ""),
    (
        "runyard-requests",
        "blobs consensus datadir leader pipeline-model proto remote replication state support \
         telemetry tracking transport types",
    ),
    ("runyard-ui", ""),
    (
        "runyard-web",
        "blobs checks dataset-diff evaluation history pipeline pki proto remote replication \
         requests state support tables text tracking transport types ui",
    ),
    ("runyard-mlflow", "blobs leader replication requests state support tracking transport types"),
    (
        "runyard-ci",
        "blobs encryption evaluation forge git history leader pipeline pki proto replication \
         requests state support text transport types",
    ),
    ("runyard-agent-core", "planted proto types"),
    ("runyard-devices", "support types"),
    ("runyard-runtime", "requirements text types"),
    ("runyard-gateway", "capture evaluation support transport types"),
    (
        "runyard-daemon",
        "agent-core blobs capture capture-job checks devices evaluation examples gateway pipeline \
         proto remote requirements runtime support telemetry text transport types",
    ),
    (
        "runyard",
        "blobs capture checks client daemon dataset-diff devcluster errors evaluation examples \
         init output pipeline proto remote server support tables text transport types",
    ),
    ("runyard-errors", "proto transport"),
    ("runyard-output", "errors proto support text types"),
    ("runyard-client", "blobs devcluster errors output proto support text transport types"),
    ("runyard-init", "blobs examples pipeline requirements text types"),
    ("runyard-devcluster", "support transport"),
];

/// Crates that the pure crates must not depend on directly.
const IMPURE: &[&str] = &[
    "tokio",
    "tonic",
    "sled",
    "fs-err",
    "nix",
    "rand",
    "hyper",
    "axum",
    "ulid-generator",
    "tempfile",
    "reqwest",
    "tracing",
];
const PURE: &[&str] = &[
    "runyard-planted",
    "runyard-types",
    "runyard-pipeline",
    "runyard-pipeline-model",
    "runyard-evaluation",
    "runyard-state",
    "runyard-scheduler",
    "runyard-search",
    "runyard-text",
    "runyard-requirements",
    "runyard-tables",
    "runyard-capture",
    "runyard-tuning",
];

/// `cargo run -- demo` does not name a binary, and the workspace has several.
#[test]
fn cargo_run_defaults_to_the_runyard_cli() {
    let packages = packages();
    let cli = packages.iter().find(|package| package["name"] == "runyard").expect("the CLI");
    assert_eq!(cli["default_run"], "runyard");
}

/// Features that enable test-only code.
const FOR_TESTS: [&str; 2] = ["next-version", "planted-bugs"];

#[test]
fn a43_test_only_features_are_not_enabled_by_default() {
    let mut known = BTreeSet::new();
    for package in packages() {
        let features = package["features"].as_object().expect("features");
        known.extend(features.keys().cloned());
        let mut open = vec!["default".to_owned()];
        while let Some(feature) = open.pop() {
            let name = &package["name"];
            assert!(!FOR_TESTS.iter().any(|bad| feature.ends_with(bad)), "{name} has {feature}");
            let more = features.get(&feature).and_then(|more| more.as_array());
            open.extend(
                more.into_iter().flatten().filter_map(|one| Some(one.as_str()?.to_owned())),
            );
        }
        for dependency in package["dependencies"].as_array().expect("dependencies") {
            let asked = dependency["features"].as_array().into_iter().flatten();
            let bad: Vec<_> = asked.filter(|one| FOR_TESTS.iter().any(|bad| *one == bad)).collect();
            assert!(bad.is_empty(), "{} of {}: {bad:?}", dependency["name"], package["name"]);
        }
    }
    assert!(FOR_TESTS.iter().all(|name| known.contains(*name)), "{known:?}");
    // With debug assertions, `RUNYARD_NOW_MS` sets the CLI's clock.
    let workspace = include_str!("../../../../Cargo.toml");
    assert!(
        !workspace.contains("debug-assertions = true"),
        "releases are built without, as by default"
    );
}

/// Cargo builds a crate again, with all that depend on it, if the tests give it other features.
#[test]
fn tests_reuse_the_build_of_the_product() {
    let product =
        crates_with_features(&["--package", "runyard", "--edges", "normal,no-proc-macro"]);
    let with_tests = crates_with_features(&["--workspace", "--edges", "normal,dev,no-proc-macro"]);

    assert!(product.iter().any(|line| line.starts_with("runyard-state ")), "{product:?}");
    let rebuilt: Vec<_> = product.difference(&with_tests).collect();
    assert!(rebuilt.is_empty(), "a test enables more features of {rebuilt:#?}");
}

fn crates_with_features(selection: &[&str]) -> BTreeSet<String> {
    let tree = cargo(&[&["tree", "--prefix", "none", "--format", "{p} {f}"], selection].concat());
    tree.lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn cargo(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO"))
        .args(arguments)
        .args(["--offline", "--color", "never"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Returns the workspace's crates from `cargo metadata`.
pub(crate) fn packages() -> Vec<serde_json::Value> {
    let metadata = cargo(&["metadata", "--format-version", "1", "--no-deps"]);
    let metadata: serde_json::Value = serde_json::from_str(&metadata).expect("JSON");
    metadata["packages"].as_array().expect("packages").clone()
}

/// Returns the normal dependencies of each workspace crate.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    packages()
        .iter()
        .map(|package| {
            let names = package["dependencies"]
                .as_array()
                .expect("dependencies")
                .iter()
                .filter(|dependency| dependency["kind"].is_null())
                .map(|dependency| dependency["name"].as_str().expect("a name").to_owned())
                .collect();
            (package["name"].as_str().expect("a name").to_owned(), names)
        })
        .collect()
}

#[test]
fn crate_dependencies_follow_the_allowed_layering() {
    let allowed: BTreeMap<_, _> = ALLOWED.iter().copied().collect();
    let tests = [
        "runyard-fake-coordinator",
        "runyard-fake-driver",
        "runyard-harness",
        "runyard-simulation",
        "runyard-bench",
        "runyard-linearizability",
        "runyard-soak",
        "runyard-test-forge",
        "runyard-test-peer",
        "runyard-test-state",
        "runyard-testkit",
    ];
    let mut wrong = Vec::new();
    for (name, dependencies) in dependencies() {
        if tests.contains(&name.as_str()) {
            continue;
        }
        let Some(allowed) = allowed.get(name.as_str()) else {
            wrong.push(format!("{name} is not in the table of layers"));
            continue;
        };
        for dependency in
            dependencies.iter().filter(|d| *d == "runyard" || d.starts_with("runyard-"))
        {
            if !allowed.split(' ').any(|name| dependency.strip_prefix("runyard-") == Some(name)) {
                wrong.push(format!("{name} must not depend on {dependency}"));
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}

#[test]
fn pure_crates_have_no_io_clock_or_randomness_dependencies() {
    let dependencies = dependencies();
    let mut wrong = Vec::new();
    for &name in PURE {
        for dependency in &dependencies[name] {
            if IMPURE.contains(&dependency.as_str()) {
                wrong.push(format!("{name} is pure and must not depend on {dependency}"));
            }
        }
    }
    assert_eq!(wrong, Vec::<String>::new());
}
