//! Tests that the read model has the metrics of archived runs.

use std::ops::ControlFlow;
use std::sync::Arc;

use runyard_state::entity::Task;

use super::store::ReadModel;
use super::testing::ReadModelFixture;
use crate::archive::read::segments_in;

#[test]
fn archived_run_has_its_metrics_even_if_its_task_is_in_the_next_segment() {
    let mut world = ReadModelFixture::new();
    for (loss, summary_bytes) in [(1.0, 5 << 20), (2.0, 5 << 20), (3.0, 0)] {
        let run = world.submit("t");
        world.cancel(&run);
        let key = runyard_test_state::task(&format!("{run}/train"));
        let mut task = Task::clone(&world.state.tasks[&key]);
        task.result.metrics.insert("loss".into(), loss);
        task.result.summary = "x".repeat(summary_bytes);
        world.state.tasks.insert_mut(key, Arc::new(task));
    }
    world.archive();
    let archive = &world.state.archives[&world.project];
    let segments = segments_in(&world.store, &world.project, archive, 0..u64::MAX);
    assert_eq!(segments.expect("readable").len(), 2);

    let dir = tempfile::tempdir().expect("a folder");
    let model = ReadModel::open(&dir.path().join("read-model"));
    world.catch_up(&model).expect("it follows");
    assert_eq!(model.archive_indexed_to(&world.project).expect("ready"), archive.end);
    let mut losses = Vec::new();
    let visited = model.visit_archived_runs(&world.project, |row| {
        losses.extend(row.into_message().metrics.remove("loss"));
        ControlFlow::Continue(())
    });
    visited.expect("ready");
    assert_eq!(losses, [3.0, 2.0, 1.0]);
}
