//! Installs the Debian package on two hosts with their own systemd, and reboots each during a
//! Lightning training with a deployment live. The steps are in `reboots/steps.sh`.

use std::process::Command;

use runyard_harness::{exclusive_host, skip};

use super::debian::unpack_host;
use super::release::{find, repository};

#[test]
#[ignore = "long: boots two Debian hosts twice, and needs Lightning"]
fn training_and_serving_recover_from_a_reboot_of_each_host() {
    let Ok(python) = std::env::var("RUNYARD_TEST_MLFLOW3_PYTHON") else {
        return skip("RUNYARD_TEST_MLFLOW3_PYTHON names no environment with Lightning");
    };
    let _host = exclusive_host();
    let hosts = match unpack_hosts() {
        Ok(hosts) => hosts,
        Err(lacks) => return skip(format!("two hosts with systemd: {lacks}")),
    };

    // Each wait in the script has a timeout. Its bridge and mounts vanish with these namespaces.
    let output = Command::new("unshare")
        .args(["--net", "--mount", "--propagation", "private", "bash"])
        .arg(repository().join("tests/e2e/install/reboots/steps.sh"))
        .arg(python)
        .current_dir(hosts.path())
        .output()
        .expect("it starts");

    eprintln!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

fn unpack_hosts() -> Result<tempfile::TempDir, String> {
    for tool in ["nsenter", "ip", "pgrep", "curl"] {
        find(tool)?;
    }
    let hosts = tempfile::tempdir_in(crate::target_tmpdir()).expect("a folder");
    for name in ["a", "b"] {
        unpack_host(&hosts.path().join(name), name)?;
    }
    Ok(hosts)
}
