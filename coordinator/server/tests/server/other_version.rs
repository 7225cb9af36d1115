//! Tests startup in a directory that a different version last used.

use runyard_server::{ServerConfig, VERSION, init, start, verify};
use runyard_state::STATE_VERSION;
use tokio_util::sync::CancellationToken;

#[tokio::test(flavor = "multi_thread")]
async fn f20_state_is_backed_up_only_when_binary_version_changes() {
    let dir = tempfile::tempdir().expect("a directory");
    let dir = dir.path().join("server");
    let made = init(&dir).expect("init");
    let live_once = || async {
        let config = ServerConfig {
            dir: dir.clone(),
            listen: "127.0.0.1:0".parse().expect("an address"),
            hosts: Vec::new(),
            program: "/bin/false".into(),
            memory_bytes: None,
            blobs: None,
            peer_listen: "127.0.0.1:0".parse().expect("an address"),
            node_timeouts: Default::default(),
            commit: "",
        };
        let stop = CancellationToken::new();
        let started = start(config, stop.clone()).await?;
        stop.cancel();
        started.wait().await
    };
    let kept = dir.join("kept").join(format!("before-{VERSION}.backup"));
    for _ in 0..2 {
        live_once().await.expect("it works");
        assert!(!kept.exists(), "no other version has worked here");
    }
    fs_err::write(dir.join("version"), "0.0.9\n").expect("written");
    live_once().await.expect("it works");
    let verified = verify(&kept, Some(&made.sealing_key_file), None).expect("it is whole");
    assert!(
        verified.is_authenticated && verified.summary.state_version == STATE_VERSION,
        "{verified:?}"
    );
    fs_err::remove_file(&kept).expect("removed");
    live_once().await.expect("it works");
    assert!(!kept.exists(), "this version has worked here");

    // If the backup fails, startup fails, because a downgrade would be impossible.
    fs_err::write(dir.join("version"), "0.0.9\n").expect("written");
    fs_err::remove_dir_all(dir.join("kept")).expect("removed");
    fs_err::write(dir.join("kept"), "in the way").expect("written");
    let refused = live_once().await.expect_err("it does not begin");
    assert!(refused.to_string().contains("nothing was changed"), "{refused}");
    assert_eq!(fs_err::read_to_string(dir.join("version")).expect("it is there"), "0.0.9\n");
}
