//! Tests moving the shared store of three running coordinators.

use runyard_harness::{
    BackgroundCommand, CliOutput, FaultProxy, HaCluster, HaClusterOptions, ProxiedRequest,
    S3Server, wait_for,
};

use super::{BINARY, OVER, assert_intact, pin_ports, run_with};

/// Starts three coordinators that share a directory, and reach a bucket through `proxy`.
fn start(proxy: &FaultProxy) -> HaCluster {
    let options = HaClusterOptions { coordinators_env: proxy.variables(), ..Default::default() };
    let mut group = HaCluster::start_in(options, BINARY, 3, 1);
    for name in group.names() {
        pin_ports(&mut group, &name);
        group.wait_in_step();
    }
    group
}

fn writes_pack(request: &ProxiedRequest) -> bool {
    request.method == "PUT" && request.target.contains("/packs/")
}

fn wait_held(proxy: &FaultProxy) {
    wait_for("the copy to be held", OVER, || match proxy.held() {
        0 => Err("no request is held".to_owned()),
        _ => Ok(()),
    });
}

fn outcome(moving: BackgroundCommand) -> CliOutput {
    CliOutput::new("runyard cluster move-blobs".into(), moving.wait_with_output())
}

#[test]
#[ignore = "long: restarts three coordinators several times"]
fn move_survives_the_loss_of_the_leader_and_can_be_followed_by_another() {
    let Some(s3) = S3Server::minio() else { return };
    let (proxy, url) = (FaultProxy::start(&s3, 1), s3.url("blobs"));
    let mut group = start(&proxy);
    let root = group.root().to_owned();
    let mut runs = vec![(run_with(&group, "before"), "before")];

    // The leader is killed during the copy, and the next one does not go on without it.
    proxy.hold_matching(writes_pack);
    let leader = group.leader();
    let moving = group.cli_begun(&root, &["cluster", "move-blobs", &url]);
    wait_held(&proxy);
    let paused = group.cli(&root, &["storage", "gc"]);
    assert!(paused.code != Some(0) && paused.stderr.contains("move-blobs"), "{paused}");
    group.kill(&leader);
    let refused = outcome(moving).exits(6);
    assert!(refused.stderr.contains("does not respond"), "{refused}");
    runs.push((run_with(&group, "between"), "between"));
    group.begin(&leader);
    group.wait_in_step();

    // The takeover has turned the journal into a pack, so the first round is held.
    let held_before = proxy.held();
    let moving = group.cli_begun(&root, &["cluster", "move-blobs", &url]);
    wait_for("the copy to be held again", OVER, || match proxy.held() {
        held if held > held_before => Ok(()),
        held => Err(format!("{held} are held")),
    });
    runs.push((run_with(&group, "during"), "during"));
    proxy.release();
    let moved = outcome(moving).exits(0);
    let old = root.join("blobs");
    assert!(
        moved
            .stderr
            .contains(&format!("no longer needs its data in the old directory {}", old.display())),
        "{moved}"
    );
    fs_err::remove_dir_all(&old).expect("it can go");
    runs.push((run_with(&group, "after"), "after"));

    // The coordinators still have the old directory in their flags.
    let leader = group.leader();
    pin_ports(&mut group, &leader);
    group.wait_in_step();
    runs.iter().for_each(|(run, word)| assert_intact(&group, run, word));
    assert!(!old.exists());

    let larger = root.join("larger").display().to_string();
    group.cli(&root, &["cluster", "move-blobs", &larger]).exits(0);
    drop((proxy, s3));
    runs.push((run_with(&group, "back"), "back"));
    runs.iter().for_each(|(run, word)| assert_intact(&group, run, word));
}

#[test]
#[ignore = "long: restarts three coordinators several times"]
fn move_is_refused_if_a_coordinator_lacks_credentials_and_resumes_after_a_full_bucket() {
    let Some(s3) = S3Server::garage() else { return };
    let (proxy, url) = (FaultProxy::start(&s3, 1), s3.url("blobs"));
    let mut group = start(&proxy);
    let root = group.root().to_owned();
    let before = run_with(&group, "before");
    let move_blobs = |group: &HaCluster| group.cli(&root, &["cluster", "move-blobs", &url]);

    let leader = group.leader();
    let follower = group.names().into_iter().find(|name| *name != leader).expect("a follower");
    let secret = ("AWS_SECRET_ACCESS_KEY".to_owned(), "not the secret".to_owned());
    group.options_mut().coordinators_env.extend([secret]);
    pin_ports(&mut group, &follower);
    group.wait_in_step();
    let refused = move_blobs(&group).exits(6);
    assert!(refused.stderr.contains("the credentials are wrong"), "{refused}");
    group.options_mut().coordinators_env = proxy.variables();
    pin_ports(&mut group, &follower);
    group.wait_in_step();

    s3.set_quota(Some(20_000));
    let refused = move_blobs(&group).exits(6);
    assert!(refused.stderr.contains("the store is full"), "{refused}");
    let between = run_with(&group, "between");
    s3.set_quota(None);
    move_blobs(&group).exits(0);
    fs_err::remove_dir_all(root.join("blobs")).expect("it can go");
    assert_intact(&group, &before, "before");
    assert_intact(&group, &between, "between");
}
