//! Runs the isolation tests in a virtual machine that has only cgroup v2.

use runyard_testkit::skip;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A script that downloads a Debian kernel package and extracts `vmlinuz` into the given directory.
const FETCH: &str = r#"
    cd "$1"
    name=$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/.*Depends: \(linux-image-[0-9][^ ]*\)$/\1/p')
    apt-get -qq download "${name:?}" && dpkg-deb -x "$name"_*.deb unpacked && rm "$name"_*.deb
    mv unpacked/boot/vmlinuz-* vmlinuz && rm -r unpacked"#;

/// Returns the virtual machine's kernel, downloading it on first use.
fn kernel() -> Result<PathBuf, String> {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR"));
    let kernel = folder.join("vmlinuz");
    if !kernel.exists() {
        sh(&[FETCH, "fetch", &folder.display().to_string()])?;
    }
    Ok(kernel)
}

/// Runs a shell script. Returns its stdout on success and its stderr on failure.
fn sh(words: &[&str]) -> Result<String, String> {
    let said = Command::new("sh").arg("-ec").args(words).output().map_err(|e| e.to_string())?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    if said.status.success() { Ok(text(&said.stdout)) } else { Err(text(&said.stderr)) }
}

#[test]
#[ignore = "long: boots a virtual machine in QEMU"]
fn f31_limits_hold_on_a_host_with_cgroup_v2_alone() {
    let tools = sh(&["for tool in qemu-system-x86_64 busybox ldd; do command -v $tool; done"]);
    let kernel = match tools.map_err(|_| "no qemu or no busybox".to_owned()).and_then(|_| kernel())
    {
        Ok(kernel) => kernel,
        Err(lacks) => return skip(format!("a host with cgroup v2 alone: {lacks}")),
    };
    let folder = tempfile::tempdir().expect("a folder");
    let own = std::env::current_exe().expect("the test's own path");
    let said = Command::new("sh")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/runtime/isolation/machine.sh"))
        .arg(folder.path())
        .args([kernel, own, env!("CARGO_BIN_EXE_runyard-shim-test").into()])
        .output()
        .expect("a shell");
    let (said, errors) =
        (String::from_utf8_lossy(&said.stdout), String::from_utf8_lossy(&said.stderr));
    eprintln!("{said}");
    assert!(said.contains("ended with status 0"), "{said}{errors}");
    for held in ["limit of memory", "limit of processes", "share of processors"] {
        assert!(!said.contains(&format!("skipped: a {held}")), "{said}");
    }
}
