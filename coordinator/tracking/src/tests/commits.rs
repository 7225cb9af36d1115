//! Tests of group commit, failed commits, failover and cost.

use std::time::Duration;

use futures::future::join_all;
use runyard_testkit::within;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn reads_and_refused_writes_create_no_root() {
    let test = TestProject::new();
    assert_eq!(
        test.user.snapshot().await.expect("loaded").experiment("0").expect("it").name,
        "Default"
    );
    assert!(matches!(test.user.delete_run("none").await, Err(TrackingError::NotFound(_))));
    assert_eq!(test.user.purge(Duration::ZERO).await, Ok(0));
    assert_eq!((test.host.state().root, test.stored_bytes()), (None, 0));
}

#[tokio::test]
async fn write_is_invisible_until_committed_and_waiting_writes_share_a_commit() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    let (held, proposed) = (test.host.barrier.lock().await, test.host.proposed.notified());
    let (first, others) = tokio::join!(test.user.log_batch(&id, params(&[("a", "1")])), async {
        proposed.await;
        assert!(get_run(&test.user, &id).await.params.is_empty());
        test.user.log_batch(&id, metrics(vec![metric("loss", 0, 0.5)])).await.expect("buffered");
        let batches = [("b", "1"), ("a", "2"), ("c", "1")].map(|param| params(&[param]));
        let mut others = Box::pin(join_all(batches.map(|batch| test.user.log_batch(&id, batch))));
        assert!(futures::poll!(&mut others).is_pending());
        drop(held);
        others.await
    });
    assert_eq!(first, Ok(()));
    assert_eq!(others.iter().map(Result::is_ok).collect::<Vec<_>>(), [true, false, true]);
    assert_eq!(test.host.state().commits, 3);
    let run = get_run(&test.successor(), &id).await;
    assert_eq!(run.params, BTreeMap::from_iter(pairs(&[("a", "1"), ("b", "1"), ("c", "1")])));
    assert_eq!(run.metrics["loss"].value, 0.5);
}

#[tokio::test]
async fn failed_commit_shows_nothing_and_keeps_buffered_points() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    test.host.state().fault = ProposalFault::Rejected;
    test.user.log_batch(&id, metrics(vec![metric("loss", 0, 0.5)])).await.expect("buffered");
    let batch = RunBatch { metrics: vec![metric("loss", 1, 9.0)], ..params(&[("lr", "1")]) };
    assert!(matches!(test.user.log_batch(&id, batch).await, Err(TrackingError::Unavailable(_))));
    let run = get_run(&test.user, &id).await;
    assert_eq!((run.params.len(), run.metrics["loss"].value), (0, 0.5));
    assert_eq!(values(&test.user, &id, "loss").await, [0.5]);

    // The retry must store again what the failed commit stored, because that was garbage.
    test.collect().await;
    test.host.state().fault = ProposalFault::None;
    test.user.log_batch(&id, params(&[("lr", "2")])).await.expect("it was never logged");
    test.collect().await;
    assert_eq!(values(&test.successor(), &id, "loss").await, [0.5]);
}

#[tokio::test]
async fn panic_in_a_commit_fails_its_write_and_keeps_later_writes_and_buffered_points() {
    for method in ["root", "commit"] {
        let test = TestProject::new();
        let id = new_run(&test.user).await;
        test.user.log_batch(&id, metrics(vec![metric("loss", 0, 0.5)])).await.expect("buffered");

        test.host.state().panicking_method = Some(method);
        test.user.log_batch(&id, params(&[("lr", "1")])).await.expect_err(method);

        let retry = test.user.log_batch(&id, params(&[("lr", "2")]));
        within("the next write", TIMEOUT, retry).await.expect("it was never logged");
        assert_eq!(values(&test.successor(), &id, "loss").await, [0.5], "{method}");
    }
}

#[tokio::test]
async fn panic_in_the_flush_timer_does_not_strand_buffered_points() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    let proposed = test.host.proposed.notified();
    test.user.log_batch(&id, metrics(vec![metric("loss", 0, 0.5)])).await.expect("buffered");

    test.host.state().panicking_method = Some("root");
    within("the points' commit", TIMEOUT, proposed).await;
    assert_eq!(test.host.state().panicking_method, None);
}

#[tokio::test]
async fn commit_whose_reply_is_lost_is_loaded_and_repeats_no_point() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    test.host.state().fault = ProposalFault::ReplyLost;
    test.user.log_batch(&id, metrics(vec![metric("loss", 0, 0.5)])).await.expect("buffered");
    test.user.log_batch(&id, params(&[("lr", "1")])).await.expect_err("the reply is lost");
    test.host.state().fault = ProposalFault::None;
    assert_eq!(get_run(&test.user, &id).await.params["lr"], "1");
    test.user.log_batch(&id, params(&[("lr", "1")])).await.expect("the retry succeeds");
    assert_eq!(values(&test.successor(), &id, "loss").await, [0.5]);
}

#[tokio::test]
async fn stale_writer_cannot_overwrite_a_newer_root() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    let (old_root, successor) = (test.host.root(&project()), test.successor());
    successor.log_batch(&id, params(&[("new", "1")])).await.expect("logged");
    let new_root = std::mem::replace(&mut test.host.state().root, old_root);
    let (held, proposed) = (test.host.barrier.lock().await, test.host.proposed.notified());
    let (stale, ()) = tokio::join!(test.user.log_batch(&id, params(&[("old", "1")])), async {
        proposed.await;
        test.host.state().root = new_root;
        drop(held);
    });
    stale.expect_err("the root has changed");
    assert_eq!(Vec::from_iter(get_run(&test.user, &id).await.params.keys()), ["new"]);
}

#[tokio::test]
async fn collection_during_a_proposal_spares_the_new_root() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    let (held, proposed) = (test.host.barrier.lock().await, test.host.proposed.notified());
    let batch = RunBatch { metrics: vec![metric("loss", 0, 0.5)], ..params(&[("lr", "1")]) };
    let (logged, ()) = tokio::join!(test.user.log_batch(&id, batch), async {
        proposed.await;
        test.collect().await;
        drop(held);
    });
    logged.expect("committed");
    assert_eq!(values(&test.successor(), &id, "loss").await, [0.5]);
}

#[tokio::test]
async fn points_commit_by_themselves_and_at_close() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    let proposed = test.host.proposed.notified();
    test.user.log_batch(&id, metrics(vec![metric("loss", 0, 1.0)])).await.expect("buffered");
    proposed.await;
    test.user.log_batch(&id, metrics(vec![metric("loss", 1, 2.0)])).await.expect("buffered");
    test.store.close().await;
    assert_eq!(values(&test.successor(), &id, "loss").await, [1.0, 2.0]);
    test.user.log_batch(&id, metrics(vec![metric("loss", 2, 3.0)])).await.expect("committed");
    assert_eq!(values(&test.successor(), &id, "loss").await, [1.0, 2.0, 3.0]);
}

#[tokio::test]
async fn write_stores_a_few_kilobytes_in_a_project_with_many_runs() {
    let test = TestProject::new();
    let ids = join_all((0..3_000).map(|_| new_run(&test.user))).await;
    let before = test.stored_bytes();
    test.user.log_batch(&ids[1_500], params(&[("lr", "1")])).await.expect("logged");
    let written = test.stored_bytes() - before;
    assert!(written < 5_000, "{written} bytes");
    let loaded = test.successor();
    assert_eq!(loaded.snapshot().await.expect("loaded").runs().count(), ids.len());
    assert_eq!(get_run(&loaded, &ids[1_500]).await.params["lr"], "1");
}

#[tokio::test]
async fn quota_stops_users_from_adding_but_not_from_deleting_and_does_not_stop_stages() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    test.host.state().is_over_quota = true;
    let refused = Err(TrackingError::Refused("over quota".to_owned()));
    assert_eq!(test.user.log_batch(&id, metrics(vec![metric("loss", 0, 1.0)])).await, refused);
    assert_eq!(put(&test.user, &ArtifactOwner::Run(id.clone()), "a", b"a").await, refused);
    test.user.delete_run(&id).await.expect("deleted");
    assert_eq!(test.user.purge(Duration::ZERO).await, Ok(1));
    let stage = test.stage("digits-1/train.1");
    put(&stage, &ArtifactOwner::Run(new_run(&stage).await), "a", b"a").await.expect("stored");
}

#[tokio::test]
async fn flood_of_runs_stops_at_the_memory_limit_and_running_ones_go_on() {
    let test = TestProject::new();
    test.host.state().memory_bytes_max = Some(20_000);
    let stage = test.stage("digits-1/train.1");
    let id = new_run(&stage).await;
    stage.log_batch(&id, metrics(vec![metric("loss", 0, 1.0)])).await.expect("buffered");
    let flood = join_all((0..100).map(|_| stage.create_run(NewRun::default()))).await;
    assert!((5..15).contains(&flood.iter().flatten().count()), "{flood:?}");
    for refused in [metrics(vec![metric("new", 0, 1.0)]), params(&[("lr", "1")])] {
        let refused = stage.log_batch(&id, refused).await;
        assert!(matches!(refused, Err(TrackingError::Refused(why)) if why.contains("memory")));
    }
    stage.log_batch(&id, metrics(vec![metric("loss", 1, 2.0)])).await.expect("a known name");
    test.user.delete_run(&id).await.expect("deleted");
    test.user.purge(Duration::ZERO).await.expect("purged");
    new_run(&stage).await;
}

#[tokio::test]
async fn commit_numbers_tell_when_buffered_points_are_durable() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    test.user.log_batch(&id, metrics(vec![metric("loss", 0, 0.5)])).await.expect("buffered");
    let awaited = test.user.next_commit();

    test.host.state().fault = ProposalFault::Rejected;
    test.user.commit_points().await.expect_err("no leader");
    assert!(test.user.last_commit() < awaited);

    test.host.state().fault = ProposalFault::None;
    test.user.commit_points().await.expect("committed");
    assert!(test.user.last_commit() >= awaited);
    assert_eq!(values(&test.successor(), &id, "loss").await, [0.5]);
}
