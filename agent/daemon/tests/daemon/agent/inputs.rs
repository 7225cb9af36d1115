//! Tests of what a worker is given before it starts: code, inputs, mounts and its Python
//! environment.

use runyard_blobs::{RelPath, RemoteStore, Uploader};
use runyard_proto::agent::{Channel, Input, Phase, Python};

use super::{folders, output, reason, spec};
use crate::common::{self, Group};
use runyard_testkit::skip;

#[tokio::test(flavor = "multi_thread")]
async fn mount_is_read_in_place_and_cannot_be_modified() {
    let group = Group::start().await;
    let data = group.nas().join("data");
    std::fs::create_dir_all(&data).expect("made");
    std::fs::write(data.join("x.csv"), "host\n").expect("written");
    let _agent = group.agent("a");
    let inventory = group.wait("a hello", |heard| heard.hellos().first().cloned()).await;
    let isolation = inventory.inventory.expect("one").isolation;
    // Try `rm -rf` on the mount's contents, both at its workspace path and at the host's own path.
    let mut worker = group.worker(
        "train",
        "exec 2>&1; cat sets/data/x.csv $RUNYARD_INPUT_RAW/x.csv; [ -L sets/data ] && echo link; \
         [ $RUNYARD_INPUT_NAS = $PWD/sets/data ] || echo elsewhere; \
         if [ ! -L sets/data ]; then rm -rf sets/data/* $RUNYARD_INPUT_RAW/*; touch sets/data/new; fi; \
         mkdir out; echo done >out/n",
    );
    let mount = data.to_string_lossy().into_owned();
    spec(&mut worker).inputs = vec![
        Input {
            name: "nas".into(),
            mount: mount.clone(),
            at: "sets/data".into(),
            ..Input::default()
        },
        Input { name: "raw".into(), mount: mount.clone(), ..Input::default() },
    ];
    spec(&mut worker).outputs = vec![output("n", "out")];
    // The second input's path is inside the first, which is a host directory.
    let mut inside = group.worker("inside", "true");
    let at = |name: &str, at: &str| Input {
        name: name.into(),
        mount: mount.clone(),
        at: at.into(),
        ..Input::default()
    };
    spec(&mut inside).inputs = vec![at("one", "data"), at("two", "data/two")];
    group.heard.want(|set| set.workers = vec![worker.clone(), inside.clone()]).await;
    let done = group.released(&worker.key).await;
    assert!(done.result.as_ref().expect("a result").succeeded, "{done:?}");
    let log = String::from_utf8(group.sealed(&worker.key, Channel::Log).await).expect("text");
    assert!(log.starts_with("host\nhost\n") && !log.contains("elsewhere"), "{log}");
    if isolation.contains("read-only mounts: ") {
        skip(format!("a mount that can't be written to: {isolation}"));
        assert!(log.contains("link"), "{log}");
        assert!(done.warning.contains("`nas`, `raw`"), "{}", done.warning);
    } else {
        assert_eq!(done.warning, "");
        assert_eq!(log.matches("Read-only file system").count(), 3, "{log}");
    }
    let refused = group.released(&inside.key).await;
    let (cause, text) = reason(&refused);
    assert_eq!(cause, "failure", "{text}");
    let expected = "input `two`: `at: data/two`: cannot place files in `data`, which is a symlink";
    assert!(text.contains(expected), "{text}");
    group.heard.want(|set| set.workers.clear()).await;
    let left = || folders(&group.state_dir("a").join("spaces"));
    group.wait("the folders to go", |_| (left() == 0).then_some(())).await;
    assert_eq!(std::fs::read(data.join("x.csv")).expect("it is there"), b"host\n");
    assert_eq!(std::fs::read_dir(&data).expect("listed").count(), 1, "something was left there");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stage_can_not_change_the_python_environment_that_it_shares() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let inventory = group.wait("a hello", |heard| heard.hellos().first().cloned()).await;
    let isolation = inventory.inventory.expect("one").isolation;
    if isolation.contains("read-only mounts: ") {
        return skip(format!("an environment that can't be written to: {isolation}"));
    }
    let mut worker = group.worker(
        "train",
        "python -c 'import sys; print(sys.prefix)'; echo $VIRTUAL_ENV; \
         echo 'raise SystemExit(1)' >$VIRTUAL_ENV/lib/sitecustomize.py; touch $VIRTUAL_ENV/new 2>&1",
    );
    spec(&mut worker).python = Some(Python::default());
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    let done = group.released(&worker.key).await;
    let log = String::from_utf8(group.sealed(&worker.key, Channel::Log).await).expect("text");
    let mut lines = log.lines();
    let folder = lines.next().expect("its own Python");
    assert_eq!(lines.next(), Some(folder), "{done:?}\n{log}");
    assert_eq!(log.matches("Read-only file system").count(), 2, "{log}");
    assert!(std::path::Path::new(folder).join("bin/python").exists(), "{log}");
}

#[tokio::test(flavor = "multi_thread")]
async fn code_and_inputs_are_staged_and_gang_waits_for_start_signal() {
    let group = Group::start().await;
    let agent = group.agent("a");
    let hello = group.wait("a hello", |heard| heard.hellos().first().cloned()).await;
    assert_eq!(hello.inventory.expect("one").devices.len(), 2);
    // Upload the code and data as a user would.
    let code = group.folder.path().join("code");
    std::fs::create_dir_all(code.join("data")).expect("made");
    std::fs::write(code.join("run.sh"), "cat $RUNYARD_INPUT_DATA/x.csv $RUNYARD_INPUT_ONE")
        .expect("written");
    std::fs::write(code.join("data/x.csv"), "1,2\n").expect("written");
    let target = runyard_transport::ClusterTarget::for_user(
        std::slice::from_ref(&group.address),
        runyard_transport::TrustAnchor::Pin(group.token.pin),
    );
    let remote = RemoteStore::new(target.expect("a target").lazy_channel(), common::project());
    let uploader = Uploader::new(remote);
    let path = |text: &str| RelPath::parse(text).expect("a path");
    let data = uploader.publish_dir(&code, &path("data")).await.expect("published");
    let root = uploader.publish_dir(&code, &path("run.sh")).await.expect("published");
    let mut worker =
        group.worker("train", "sh run.sh; echo $MASTER_ADDR $NNODES; echo $MASTER_PORT >&2");
    {
        let spec = spec(&mut worker);
        spec.code_root = root.root.to_string();
        spec.nnodes = 2;
        spec.inputs = vec![
            Input { name: "data".into(), root: data.root.to_string(), ..Input::default() },
            Input {
                name: "one".into(),
                root: data.root.to_string(),
                at: "in/renamed.csv".into(),
                ..Input::default()
            },
        ];
    }
    worker.master_addr = "127.0.0.9".into();
    group.heard.want(|set| set.workers = vec![worker.clone()]).await;
    let prepared = group.phase(&worker.key, Phase::Prepared).await;
    assert!(prepared.port > 0, "rank 0 picks the port");
    group.run_marker().await;
    assert_eq!(group.heard.report(&worker.key).expect("told").phase, Phase::Prepared as i32);
    // Kill the agent before the gang's go signal. The worker is prepared again, with the port that
    // the gang already knows.
    agent.kill();
    let _agent = group.agent("a");
    group
        .heard
        .want(|set| {
            set.workers[0].go = true;
            set.workers[0].master_port = prepared.port;
        })
        .await;
    let done = group.released(&worker.key).await;
    assert!(done.result.as_ref().expect("a result").succeeded, "{done:?}");
    let log = String::from_utf8(group.sealed(&worker.key, Channel::Log).await).expect("text");
    let mut lines: Vec<&str> = log.lines().collect();
    lines.sort_unstable();
    let port = prepared.port.to_string();
    let mut expected = vec!["1,2", "1,2", "127.0.0.9 2", port.as_str()];
    expected.sort_unstable();
    assert_eq!(lines, expected);
}
