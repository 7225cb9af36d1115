//! Checks dependencies between crates against the design's layering. A dependency that is not in
//! the table fails.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

/// Returns the workspace crates that each crate may depend on.
fn allowed() -> BTreeMap<&'static str, &'static [&'static str]> {
    BTreeMap::from([
        ("runyard-types", &[] as &[&str]),
        ("runyard-proto", &["runyard-types"]),
        ("runyard-pipeline", &["runyard-types"]),
        ("runyard-text", &[]),
        ("runyard-evaluation", &["runyard-text", "runyard-types"]),
        ("runyard-transport", &["runyard-proto", "runyard-types"]),
        ("runyard-telemetry", &["runyard-proto"]),
        ("runyard-s3", &[]),
        ("runyard-remote", &["runyard-s3", "runyard-pipeline", "runyard-types"]),
        ("runyard-tables", &["runyard-pipeline", "runyard-text"]),
        ("runyard-blobs", &["runyard-s3", "runyard-transport", "runyard-proto", "runyard-types"]),
        ("runyard-planted", &[]),
        ("runyard-state", &["runyard-planted", "runyard-pipeline", "runyard-types"]),
        ("runyard-scheduler", &["runyard-types"]),
        ("runyard-tuning", &["runyard-pipeline", "runyard-types"]),
        ("runyard-consensus", &["runyard-planted"]),
        ("runyard-support", &["runyard-types"]),
        ("runyard-git", &["runyard-transport"]),
        ("runyard-forge", &[]),
        ("runyard-encryption", &["runyard-types", "runyard-state", "runyard-pipeline"]),
        (
            "runyard-replication",
            &[
                "runyard-support",
                "runyard-types",
                "runyard-state",
                "runyard-consensus",
                "runyard-telemetry",
            ],
        ),
        (
            "runyard-datadir",
            &[
                "runyard-support",
                "runyard-encryption",
                "runyard-types",
                "runyard-state",
                "runyard-consensus",
                "runyard-blobs",
                "runyard-transport",
            ],
        ),
        (
            "runyard-pki",
            &[
                "runyard-support",
                "runyard-encryption",
                "runyard-datadir",
                "runyard-proto",
                "runyard-state",
                "runyard-transport",
            ],
        ),
        (
            "runyard-backup",
            &[
                "runyard-support",
                "runyard-encryption",
                "runyard-replication",
                "runyard-datadir",
                "runyard-pki",
                "runyard-types",
                "runyard-proto",
                "runyard-state",
                "runyard-consensus",
                "runyard-blobs",
                "runyard-transport",
            ],
        ),
        (
            "runyard-history",
            &[
                "runyard-evaluation",
                "runyard-support",
                "runyard-replication",
                "runyard-types",
                "runyard-proto",
                "runyard-state",
                "runyard-pipeline",
                "runyard-blobs",
            ],
        ),
        (
            "runyard-tracking",
            &["runyard-support", "runyard-types", "runyard-blobs", "runyard-transport"],
        ),
        (
            "runyard-leader",
            &[
                "runyard-support",
                "runyard-encryption",
                "runyard-replication",
                "runyard-types",
                "runyard-proto",
                "runyard-state",
                "runyard-scheduler",
                "runyard-tuning",
                "runyard-consensus",
                "runyard-pipeline",
                "runyard-remote",
                "runyard-blobs",
                "runyard-transport",
            ],
        ),
        (
            "runyard-server",
            &[
                "runyard-tables",
                "runyard-remote",
                "runyard-text",
                "runyard-support",
                "runyard-encryption",
                "runyard-replication",
                "runyard-datadir",
                "runyard-pki",
                "runyard-backup",
                "runyard-history",
                "runyard-tracking",
                "runyard-leader",
                "runyard-git",
                "runyard-forge",
                "runyard-state",
                "runyard-scheduler",
                "runyard-tuning",
                "runyard-consensus",
                "runyard-pipeline",
                "runyard-evaluation",
                "runyard-blobs",
                "runyard-telemetry",
                "runyard-transport",
                "runyard-proto",
                "runyard-types",
            ],
        ),
        ("runyard-agent-core", &["runyard-planted", "runyard-proto", "runyard-types"]),
        ("runyard-devices", &["runyard-types"]),
        ("runyard-runtime", &["runyard-blobs", "runyard-types"]),
        (
            "runyard-gateway",
            &["runyard-evaluation", "runyard-blobs", "runyard-transport", "runyard-types"],
        ),
        (
            "runyard-daemon",
            &[
                "runyard-agent-core",
                "runyard-devices",
                "runyard-runtime",
                "runyard-gateway",
                "runyard-blobs",
                "runyard-remote",
                "runyard-tables",
                "runyard-text",
                "runyard-telemetry",
                "runyard-transport",
                "runyard-pipeline",
                "runyard-evaluation",
                "runyard-proto",
                "runyard-types",
            ],
        ),
        ("runyard-errors", &["runyard-transport", "runyard-proto"]),
        ("runyard-output", &["runyard-text", "runyard-errors", "runyard-proto", "runyard-types"]),
        ("runyard-devcluster", &["runyard-transport"]),
        (
            "runyard-client",
            &[
                "runyard-devcluster",
                "runyard-output",
                "runyard-errors",
                "runyard-blobs",
                "runyard-transport",
                "runyard-proto",
                "runyard-types",
            ],
        ),
        ("runyard-init", &["runyard-output", "runyard-pipeline", "runyard-blobs", "runyard-types"]),
        (
            "runyard",
            &[
                "runyard-devcluster",
                "runyard-init",
                "runyard-client",
                "runyard-remote",
                "runyard-tables",
                "runyard-output",
                "runyard-errors",
                "runyard-server",
                "runyard-daemon",
                "runyard-pipeline",
                "runyard-evaluation",
                "runyard-blobs",
                "runyard-transport",
                "runyard-proto",
                "runyard-types",
            ],
        ),
    ])
}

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
    "runyard-evaluation",
    "runyard-state",
    "runyard-scheduler",
    "runyard-tuning",
];

/// The README's first command does not name a binary, and the workspace has several.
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
    assert!(!workspace.contains("debug-assertions"), "releases are built without, as by default");
}

/// Cargo builds a crate again, with all that depend on it, if the tests give it other features.
#[test]
fn tests_reuse_the_build_of_the_product() {
    let product = crates_with_features(&["--package", "runyard", "--edges", "normal,build"]);
    let with_tests = crates_with_features(&["--workspace"]);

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
fn packages() -> Vec<serde_json::Value> {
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
    let allowed = allowed();
    let tests = [
        "runyard-fake-driver",
        "runyard-harness",
        "runyard-simulation",
        "runyard-bench",
        "runyard-linearizability",
        "runyard-soak",
        "runyard-test-forge",
        "runyard-test-state",
        "runyard-testkit",
    ];
    let mut wrong = Vec::new();
    for (name, dependencies) in dependencies() {
        if tests.contains(&name.as_str()) {
            continue;
        }
        let Some(allowed) = allowed.get(name.as_str()) else {
            wrong.push(format!("{name} is not in the table of rooms"));
            continue;
        };
        for dependency in
            dependencies.iter().filter(|d| *d == "runyard" || d.starts_with("runyard-"))
        {
            if !allowed.contains(&dependency.as_str()) {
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
