//! Tests of metric points.

use super::*;

#[tokio::test]
async fn history_keeps_special_values_and_one_of_each_duplicate() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    let logged = [f64::INFINITY, f64::NAN, -0.0, f64::NEG_INFINITY, f64::MIN_POSITIVE];
    let mut all: Vec<_> = logged.iter().zip(0..).map(|(it, step)| metric("m", step, *it)).collect();
    all.extend([
        metric("far", i64::MIN, 1.0),
        metric("far", i64::MAX, 2.0),
        metric("m", 1, -f64::NAN),
    ]);
    // Once in a file, once in a second file, and once in the buffer.
    for round in ["1", "2"] {
        let batch = RunBatch { metrics: all.clone(), ..params(&[(round, "")]) };
        test.user.log_batch(&id, batch).await.expect("committed");
    }
    test.user.log_batch(&id, metrics(all)).await.expect("buffered");
    for tracking in [test.user.clone(), test.successor()] {
        let bits = |values: &[f64]| values.iter().map(|value| value.to_bits()).collect::<Vec<_>>();
        assert_eq!(bits(&values(&tracking, &id, "m").await), bits(&logged));
        let read = tracking.points(&id, &["far".into(), "none".into()]).await.expect("read");
        assert_eq!(Vec::from_iter(read.keys()), ["far"]);
        assert_eq!(
            Vec::from_iter(read["far"].iter().map(|point| point.step)),
            [i64::MIN, i64::MAX]
        );
    }
}

#[tokio::test]
async fn last_value_is_the_greatest_by_step_then_time_then_value() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    for (step, timestamp_ms, value, last) in [
        (5, 10, -1.0, "-1"),
        (4, 99, 7.0, "-1"),
        (5, 9, 7.0, "-1"),
        (5, 10, f64::NAN, "NaN"),
        (5, 10, 0.5, "0.5"),
        (5, 11, 0.1, "0.1"),
    ] {
        let point = MetricPoint { step, timestamp_ms, value };
        let logged = LoggedMetric { point, ..metric("m", 0, 0.0) };
        test.user.log_batch(&id, metrics(vec![logged])).await.expect("buffered");
        assert_eq!(get_run(&test.user, &id).await.metrics["m"].value.to_string(), last);
    }
}

#[tokio::test]
async fn many_commits_leave_few_files_and_every_point() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    test.store.suspend_buffering(std::time::Duration::from_secs(3_600)).await;
    for step in 0..300 {
        let both = vec![metric("a", step, step as f64), metric("b", step, 0.0)];
        test.user.log_batch(&id, metrics(both)).await.expect("committed");
    }
    test.collect().await;
    let tree =
        test.blobs.tree(&project(), test.host.root(&project()).expect("a root")).expect("read");
    let files = tree.files.iter().filter(|file| file.path.as_str().contains("/points/")).count();
    assert_eq!(files, 300_u32.count_ones() as usize);
    assert_eq!(values(&test.successor(), &id, "a").await, Vec::from_iter((0..300).map(f64::from)));
}

#[tokio::test]
async fn full_buffer_makes_clients_wait_for_the_commit() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    // Holding the proposal keeps every point in memory.
    let (held, proposed) = (test.host.barrier.lock().await, test.host.proposed.notified());
    let batch =
        |round: i64| metrics((0..1_000).map(|n| metric("m", round * 1_000 + n, 0.0)).collect());
    let rounds = (limits::BUFFERED_POINTS_MAX / 1_000) as i64;
    let (first, last) = tokio::join!(test.user.log_batch(&id, params(&[("a", "1")])), async {
        proposed.await;
        for round in 0..rounds {
            test.user.log_batch(&id, batch(round)).await.expect("buffered");
        }
        let mut last = Box::pin(test.user.log_batch(&id, batch(rounds)));
        assert!(futures::poll!(&mut last).is_pending());
        drop(held);
        last.await
    });
    assert_eq!((first, last), (Ok(()), Ok(())));
    let read = test.successor().points(&id, &["m".into()]).await.expect("read");
    assert!(read["m"].iter().map(|point| point.step).eq(0..(rounds + 1) * 1_000));
}

#[tokio::test]
async fn flood_of_metric_names_is_refused_and_known_names_still_log() {
    let test = TestProject::new();
    let id = new_run(&test.user).await;
    for round in 0..limits::NAMES_MAX / 1_000 {
        let names = (0..1_000).map(|n| metric(&format!("m{round}/{n}"), 0, 0.0));
        test.user.log_batch(&id, metrics(names.collect())).await.expect("buffered");
    }
    let mixed = metrics(vec![metric("m0/0", 1, 1.0), metric("another", 0, 0.0)]);
    assert_invalid(test.user.log_batch(&id, mixed).await, "at most 5000 metric names");
    test.user.log_batch(&id, metrics(vec![metric("m0/0", 2, 2.0)])).await.expect("a known name");
    test.store.close().await;
    assert_eq!(values(&test.successor(), &id, "m0/0").await, [0.0, 2.0]);
}
