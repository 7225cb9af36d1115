//! Tests restoring from blobs that rclone has copied between a bucket and a disk.

use std::process::Command;

use runyard_harness::{CliOutput, HaCluster, HaClusterOptions, S3Server, skip_without};

use super::{BINARY, assert_intact, offline, pin_ports, run_with};

/// Copies between directories and `s3://` URLs.
fn rclone_copy(s3: &S3Server, from: &str, to: &str) {
    let mut command = Command::new("rclone");
    command.env_clear().env("PATH", std::env::var_os("PATH").expect("a PATH"));
    command.envs(s3.variables()).env("RCLONE_CONFIG", "/dev/null");
    command.args(["copy", "--s3-provider=Minio", "--s3-env-auth", "--s3-endpoint", &s3.endpoint()]);
    command.args([from, to].map(|location| location.replace("s3://", ":s3:")));
    CliOutput::new("rclone copy".into(), command.output().expect("rclone starts")).exits(0);
}

#[test]
#[ignore = "long: `bucket_copied_to_a_folder_is_read_and_taken_over` covers the copy"]
fn cluster_is_restored_from_copies_between_a_disk_and_a_bucket() {
    if skip_without(&["rclone"]) {
        return;
    }
    let Some(s3) = S3Server::minio() else { return };
    let variables = s3.variables();
    let options = HaClusterOptions::with_blobs("", variables.clone());
    let mut group =
        HaCluster::start_in(HaClusterOptions { own_blobs: true, ..options }, BINARY, 1, 1);
    pin_ports(&mut group, "c1");
    let (root, home) = (group.root().to_owned(), group.home("c1"));
    let token = fs_err::read(home.join("admin.token")).expect("a token");
    fs_err::copy(home.join("sealing.key"), root.join("key")).expect("copied");

    // From the coordinator's own directory to a bucket, to a shared directory, and to a bucket again.
    let mut blobs = home.join("blobs").display().to_string();
    let copies = [s3.url("first"), root.join("disk").display().to_string(), s3.url("second")];
    let mut runs = Vec::new();
    for (copy, word) in copies.into_iter().zip(["own", "bucket", "shared"]) {
        runs.push((run_with(&group, word), word));
        let backup = format!("{word}.backup");
        group.cli(&root, &["backup", "save", &backup]).exits(0);
        // The journals of a directory stay, as in a copy of a running store.
        group.kill("c1");
        rclone_copy(&s3, &blobs, &copy);
        fs_err::remove_dir_all(&home).expect("removed");

        let verify = ["backup", "verify", &backup, "--key", "key", "--blobs", &copy];
        offline(&root, &variables, &verify).exits(0);
        let restore =
            ["backup", "restore", &backup, "--dir", &home.to_string_lossy(), "--key", "key"];
        offline(&root, &variables, &restore).exits(0);
        fs_err::write(home.join("admin.token"), &token).expect("the old token still works");
        *group.options_mut() = HaClusterOptions::with_blobs(&copy, variables.clone());
        group.begin("c1");
        runs.iter().for_each(|(run, word)| assert_intact(&group, run, word));
        blobs = copy;
    }
    group.cli(&root, &["storage", "check"]).exits(0);
}
