//! Tests the order of commit ancestry, dataset versions and submission.

use runyard_state::{AddDatasetVersion, Command, VersionContent};
use runyard_types::Digest;

use crate::cluster::Cluster;
use crate::team::{name, project};

pub(crate) fn with_two_dataset_versions() -> Cluster {
    let mut cluster = Cluster { is_training_repeatable: false, ..Cluster::new() };
    for rows in ["monday", "tuesday"] {
        cluster.apply(Command::AddDatasetVersion(Box::new(AddDatasetVersion {
            project: project(),
            dataset: name("rows"),
            content: VersionContent { root: Digest::of(rows.as_bytes()), bytes: 1, files: 1 },
            in_place: None,
            base: None,
            message: String::new(),
            principal: "ann".into(),
        })));
    }

    cluster.edit_pipeline("outputs:", "inputs: { rows: 'dataset://rows@2' }, outputs:");
    cluster.push().has_live(1);
    cluster
}

/// Runs a commit for a day of March.
fn run_day(cluster: &mut Cluster, commit: usize, day: u32) -> &mut Cluster {
    cluster.run_commit(commit, |run| {
        run.pipeline.date_param = Some(name("day"));
        run.params.insert("day".into(), format!("2026-03-{day:02}"));
    })
}

/// Returns a cluster in which `m-2` has released version 2 for 10 March.
fn with_dated_champion() -> Cluster {
    let mut cluster = with_two_dataset_versions();
    run_day(&mut cluster, 0, 10).has_live(2);
    cluster
}

#[test]
fn earlier_date_waits_for_one_approval_even_with_a_newer_commit() {
    for commit in [0, 1] {
        let mut cluster = with_dated_champion();
        cluster.repository.commits.push(cluster.repository.working_tree.clone());

        run_day(&mut cluster, commit, 9).says("m-3/gate", "later date 2026-03-10").has_live(2);
        cluster.approve("m-3/gate").has_live(3);
    }
}

#[test]
fn same_or_later_date_needs_no_approval_and_supersedes_a_backfill() {
    let mut cluster = with_dated_champion();
    run_day(&mut cluster, 0, 10).has_live(3);
    run_day(&mut cluster, 0, 9).has_live(3);

    run_day(&mut cluster, 0, 11).has_live(4).says("m-4/gate", "superseded");
}

#[test]
fn undated_release_keeps_the_date_even_after_a_rollback_to_it() {
    let mut cluster = with_dated_champion();
    cluster.run_commit(0, |_| {}).has_live(3);
    run_day(&mut cluster.clone(), 0, 9)
        .says("m-4/gate", "later date 2026-03-10")
        .has_live(3)
        .approve("m-4/gate")
        .has_live(4);

    run_day(&mut cluster, 0, 11).has_live(4).roll_back().has_live(3);
    run_day(&mut cluster, 0, 9).says("m-5/gate", "later date 2026-03-10").has_live(3);
}

#[test]
fn kept_date_does_not_let_an_earlier_submission_win() {
    let mut cluster = with_dated_champion();
    run_day(cluster.stall("m-3/train"), 0, 11);
    cluster.run_commit(0, |_| {}).has_live(3);

    cluster.resume("m-3/train").has_live(3);
}

#[test]
fn date_decides_before_submission() {
    let mut cluster = with_dated_champion();
    run_day(cluster.stall("m-3/train"), 0, 12);
    run_day(&mut cluster, 0, 11).has_live(3);

    cluster.resume("m-3/train").has_live(4);
}

#[test]
fn commit_decides_before_data() {
    with_two_dataset_versions().edit_pipeline("rows@2", "rows@1").push().has_live(2);
}

#[test]
fn data_decides_before_submission() {
    let mut cluster = with_two_dataset_versions();
    cluster.edit_pipeline("rows@2", "rows@1");
    cluster.repository.commits.push(cluster.repository.working_tree.clone());

    cluster.run_commit(1, |run| run.git = Default::default());

    cluster.says("m-2/gate", "newer data rows@2").has_live(1);
}

#[test]
fn submission_decides_between_runs_of_one_commit() {
    let mut cluster = with_two_dataset_versions();
    cluster.stall("m-2/train").run_commit(0, |_| {}).run_commit(0, |_| {});

    cluster.resume("m-2/train").says("m-2/gate", "submitted later").has_live(2);
    assert_eq!(cluster.model().latest().map(|version| version.number), Some(2));
}

#[test]
fn revert_that_changes_nothing_still_overtakes_the_commit_before_it() {
    let mut cluster = Cluster::live();
    cluster.stall("m-2/train").train("b").train("first").says("m-3/serve", "no change");

    cluster.resume("m-2/train").has_live(1);
}

#[test]
fn move_by_hand_does_not_let_an_older_run_in() {
    let mut cluster = Cluster::live();
    cluster.stall("m-2/train").stall("m-2/smoke").train("b").train("c").override_champion(1);

    cluster.resume("m-2/train").has_live(1);
}

#[test]
fn revert_on_other_data_waits_but_a_worse_retraining_is_rejected() {
    let mut cluster = with_two_dataset_versions();
    cluster.train("b").push_readme().edit_pipeline("rows@2", "rows@1");
    cluster.fail("m-4/gate").push().has_history("replaced replaced live rejected");

    cluster.fail("m-5/gate").train("first").says("m-5/gate", "restores m@1");
    cluster.fail("m-6/gate").run_commit(0, |_| {}).approve("m-6/gate").has_live(4);
}

#[test]
fn rollback_over_a_retraining_holds_the_code_and_the_next_one_goes_further_back() {
    let mut cluster = with_two_dataset_versions();
    cluster.train("good").train("faulty").edit_pipeline("rows@2", "rows@1").push();
    cluster.roll_back_to(Some(2)).has_history("replaced live rolled_back rolled_back");

    cluster.edit_pipeline("rows@1", "rows@2").push().says("m-5/gate", "file layers.py");
    cluster.has_live(2).roll_back().has_live(1);
}

#[test]
fn unchanged_release_overtakes_older_runs_while_a_rollback_holds() {
    let mut cluster = Cluster::live();
    cluster.edit_pipeline("[10%]", "[20%]").push().roll_back();
    cluster.stall("m-3/smoke").edit("codec.py", "faster").push();

    cluster.edit_pipeline("[20%]", "[10%]").edit("codec.py", "first").push();

    cluster.says("m-4/serve", "no change").resume("m-3/smoke").says("m-3/serve", "superseded");
}

#[test]
fn skipped_release_with_other_data_stays_out_when_later_code_is_reverted() {
    let mut cluster = Cluster { is_training_repeatable: false, ..with_two_dataset_versions() };
    cluster.edit_pipeline("rows@2", "rows@1").push().train("b").has_live(3).roll_back_to(Some(1));

    cluster.train("first").says("m-4/gate", "sources: dataset rows").has_live(1);
}

#[test]
fn other_data_does_not_free_code_that_was_rolled_back_with_an_earlier_retraining() {
    for (is_canary, is_skipped) in [(false, false), (false, true), (true, false)] {
        let mut cluster = with_two_dataset_versions();
        if is_canary {
            cluster.stall("m@3");
        }
        cluster.edit_pipeline("rows@2", "rows@1").push().train("faulty");
        if is_skipped {
            cluster.push_readme();
        }
        cluster.roll_back_to(Some(1));

        let next = 4 + u64::from(is_skipped);
        cluster.edit_pipeline("rows@1", "rows@2").push().has_live(1);
        cluster
            .says(&format!("m-{next}/gate"), "sources: file layers.py")
            .train("fixed")
            .has_live(next);
    }
}

#[test]
fn reverted_code_does_not_free_data_that_was_rolled_back_with_it() {
    let mut cluster = with_two_dataset_versions();
    cluster.train("b").edit_pipeline("rows@2", "rows@1").push().roll_back_to(Some(1));

    cluster.train("first").says("m-4/gate", "sources: dataset rows").has_live(1);
}

#[test]
fn other_data_does_not_free_code_that_was_released_with_new_data() {
    for file in ["layers.py", "codec.py"] {
        let mut cluster = with_two_dataset_versions();
        cluster.edit(file, "faulty").edit_pipeline("rows@2", "rows@1").push().roll_back();

        cluster.edit_pipeline("rows@1", "rows@2").push().has_live(1);
        cluster.says("m-3/gate", &format!("and keeps the suspected code: file {file};"));

        cluster.edit(file, "fixed").push().has_live(3);
    }
}

#[test]
fn other_data_frees_a_release_that_changed_only_its_data() {
    let mut cluster = with_two_dataset_versions();
    cluster.edit_pipeline("rows@2", "rows@1").push().roll_back();

    cluster.edit_pipeline("rows@1", "rows@2").push().has_live(3);
}

#[test]
fn other_data_in_an_index_does_not_free_its_server() {
    let mut cluster = with_two_dataset_versions();
    let index =
        "  index: { run: build, inputs: { pages: 'dataset://rows@1' }, outputs: { model: out } }
  serve:
    inputs: { index: index.model }";
    cluster.edit_pipeline("  serve:", index).push().has_live(2);
    cluster.edit("codec.py", "faulty").edit_pipeline("rows@1", "rows@2").push().roll_back();

    cluster
        .edit_pipeline("pages: 'dataset://rows@2", "pages: 'dataset://rows@1")
        .push()
        .has_live(2);

    cluster.edit("codec.py", "fixed").push().has_live(4);
}
