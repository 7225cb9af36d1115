//! Uses a release's single sign-on. In the project `data`, Ada's group `ml` submits, and Grace's group `audit` views.

use std::process::Command;

use runyard_harness::wait_for;

use crate::cluster::{RecordedCluster, TIMEOUT};

const ADA: &str = "logins/ada";
const GRACE: &str = "logins/grace";
const PROVIDER: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/releases/recorder/identity_provider.py");

fn submit_command(cluster: &RecordedCluster) -> String {
    format!("run -f {} -d --project data", cluster.upgraded_pipeline("partial.yaml"))
}

pub(crate) fn assert_recorded_logins_have_their_roles(cluster: &RecordedCluster) {
    cluster.cli_as(ADA, &submit_command(cluster)).exits(0);
    cluster.cli_as(GRACE, "ps --project data").exits(0);
    cluster.cli_as(GRACE, &submit_command(cluster)).exits(4);
}

pub(crate) fn assert_unmapped_group_ends_login(cluster: &RecordedCluster) {
    cluster.cli("sso map ml --role none --project data").exits(0);
    cluster.cli_as(ADA, "ps --project data").exits(4);
    cluster.cli_as(GRACE, "ps --project data").exits(0);
}

/// Ada has a new name at the provider, so only her recorded issuer and subject identify her.
pub(crate) fn assert_new_login_finds_recorded_user(cluster: &RecordedCluster) {
    let mut login = Command::new(runyard_testkit::python3());
    login
        .args([PROVIDER, env!("CARGO_BIN_EXE_runyard"), &cluster.address])
        .arg(cluster.path("ca.pem"));
    login.args(["subject-ada", "lovelace", "ml"]);

    // Another test may have the provider's fixed port for a moment.
    let token = wait_for("the login", TIMEOUT, || {
        let output = login.output().expect("python3 starts");
        if output.status.success() { Ok(output.stdout) } else { Err(format!("{output:?}")) }
    });
    fs_err::write(cluster.path(ADA), token).expect("written");

    cluster.cli_as(ADA, &submit_command(cluster)).exits(0);
    assert_eq!(cluster.json("describe partial-3 --project data")["principal"], "ada");
}
