//! Tests of the transfers that run beside a task: uploads and prefetches.

use std::time::Duration;

use runyard_proto::agent::{Input, InputPrefetch, PrefetchTree};
use runyard_testkit::within;
use runyard_types::Digest;

use super::{output, spec};
use crate::common::Group;

/// Runs a worker whose two outputs contain `a` and `b`, and returns their roots. They are too small to
/// stay in the node's cache.
async fn upload_outputs(group: &Group) -> Vec<String> {
    let mut worker = group.worker("train", "mkdir a b; printf a >a/file; printf b >b/file");
    spec(&mut worker).outputs = vec![output("a", "a"), output("b", "b")];
    group.heard.want(|set| set.workers.push(worker.clone())).await;
    let done = group.released(&worker.key).await;
    assert_eq!(done.outputs.len(), 2, "{done:?}");
    done.outputs.into_iter().map(|output| output.root).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn download_does_not_share_the_connection_of_uploads() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let root = upload_outputs(&group).await.remove(0);
    let uploads = group.heard.take_blob_connections();

    let mut next = group.worker("next", "true");
    spec(&mut next).inputs = vec![Input { name: "data".into(), root, ..Input::default() }];
    group.heard.want(|set| set.workers.push(next.clone())).await;
    group.released(&next.key).await;

    // Log segments use the connection of downloads, so the sets may overlap.
    let downloads = group.heard.take_blob_connections();
    assert!(!downloads.is_empty() && !uploads.is_subset(&downloads), "{uploads:?} {downloads:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_leaders_list_is_prefetched_without_waiting_for_a_retry() {
    let group = Group::start().await;
    let _agent = group.agent("a");
    let tree = |root| PrefetchTree { project: "default".into(), root, include: Vec::new() };
    let list =
        InputPrefetch { trees: upload_outputs(&group).await.into_iter().map(tree).collect() };
    let [first, second] = [b"a", b"b"].map(|content| {
        let id = Digest::of(content).to_string();
        group.state_dir("a").join(format!("cache/files/objects/{}/{id}", &id[..2]))
    });

    // Once the second tree is there, the first waits two minutes for its next try.
    group.heard.ask_for_prefetch(list.clone()).await;
    group.wait("the second tree", |_| second.exists().then_some(())).await;
    std::fs::remove_file(&first).expect("it was prefetched");

    let hellos = group.heard.hellos().len();
    group.heard.forget();
    group.wait("a new session", |heard| heard.hellos().get(hellos).map(drop)).await;
    group.heard.ask_for_prefetch(list).await;
    let fetched = group.wait("the first tree", |_| first.exists().then_some(()));
    within("a prefetch before the retry", Duration::from_secs(30), fetched).await;
}
