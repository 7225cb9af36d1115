//! Tests a rollback that passes several releases.

use runyard_state::{RevisionStep, SubmitRun};
use runyard_testkit::case_step;

use crate::cluster::Cluster;
use crate::rollbacks::{CHANGES, Change, with_unrepeatable_training};
use crate::team::{advance, rollback};

/// Ways from revision 3 back to revision 1.
const ROLLBACKS: [(&str, Change); 7] = [
    ("one by one", |cluster| cluster.roll_back().roll_back()),
    ("warm", |cluster| cluster.roll_back_to(Some(1))),
    ("stopped", |cluster| cluster.retire(1).retire(2).roll_back_to(Some(1))),
    ("repeated", |cluster| fail_rollback_to(cluster, 1).roll_back_to(Some(1))),
    ("repeated without a target", |cluster| fail_rollback_to(cluster, 1).roll_back()),
    ("repeated further back", |cluster| fail_rollback_to(cluster, 2).roll_back_to(Some(1))),
    ("repeated without room", |cluster| fail_rollback_without_room(cluster).roll_back_to(Some(1))),
];

/// Stops revision 3 for a rollback whose target does not start, so that it restarts as revision 5.
fn fail_rollback_without_room(cluster: &mut Cluster) -> &mut Cluster {
    cluster.retire(1).retire(2).fail("m@4").env.ok(rollback(Some(1)));
    cluster.apply(advance(4, RevisionStep::MakeRoom)).has_revisions(5)
}

/// Rolls back from revision 3 to a stopped one that does not start.
fn fail_rollback_to(cluster: &mut Cluster, revision: u32) -> &mut Cluster {
    cluster.retire(1).retire(2).fail("m@4").roll_back_to(Some(revision))
}

#[test]
fn every_way_back_holds_each_kind_of_change() {
    let moved_requirement: Change = |cluster| cluster.edit("upstream", "moved");
    let changes = [CHANGES[0], CHANGES[1], CHANGES[4], moved_requirement];
    let pairs = [(0, 1), (0, 2), (2, 0), (3, 0), (3, 2), (0, 3)];

    let mut released = Vec::new();
    // The quick sample has every way and every pair.
    let step = case_step(pairs.len());
    for (index, (way, roll_back)) in ROLLBACKS.into_iter().enumerate() {
        for (first, second) in pairs.into_iter().skip(index % step).step_by(step) {
            let mut cluster = Cluster { is_training_repeatable: false, ..Cluster::new() };
            let original = cluster.edit("upstream", "first").push().repository.working_tree.clone();
            changes[second](changes[first](&mut cluster).push()).push().has_live(3);
            roll_back(&mut cluster).has_live(1);

            for kept in [first, second] {
                let revisions = cluster.deployment().revisions.len();
                cluster.repository.working_tree = original.clone();
                if changes[kept](&mut cluster).push().deployment().revisions.len() > revisions {
                    released.push(format!("{way}: change {kept} of {first} and {second}"));
                }
            }

            cluster.repository.working_tree = original;
            let revisions = cluster.deployment().revisions.len();
            cluster.train("fixed").has_revisions(revisions + 1);
        }
    }

    assert!(released.is_empty(), "{released:#?}");
}

#[test]
fn undoing_a_repeated_rollback_frees_the_releases_that_it_skipped() {
    let failures: [Change; 2] =
        [|cluster| fail_rollback_to(cluster, 1), fail_rollback_without_room];
    for fail_rollback in failures {
        let mut cluster = with_unrepeatable_training();
        cluster.train("b").edit_pipeline("train.py", "train.py --fast").push();
        fail_rollback(&mut cluster);

        cluster.env.ok(rollback(Some(1)));
        cluster.undo_rollback().has_live(3);

        cluster.push_readme().has_live(4);
    }
}

#[test]
fn one_off_parameter_stays_out_when_the_skipped_change_is_reverted() {
    let mut cluster = with_unrepeatable_training();
    cluster.edit_pipeline("stages:", "params: { rate: 5 }\nstages:").push().train("b");
    cluster.run_commit(2, |run| drop(run.params.insert("rate".into(), "9".into())));
    cluster.has_live(4).roll_back_to(Some(2));

    cluster.edit_pipeline("rate: 5", "rate: 9").train("first").has_live(2);
    cluster.says("m-5/gate", "sources: parameter rate");

    cluster.edit_pipeline("rate: 9", "rate: 5").train("b").has_live(2).train("fixed").has_live(5);
}

#[test]
fn release_that_a_rollback_skipped_stays_out_when_the_later_one_is_reverted() {
    for is_training_repeatable in [true, false] {
        let mut cluster = Cluster { is_training_repeatable, ..Cluster::live() };
        cluster.train("b").train("c").has_live(3).roll_back_to(Some(1)).has_live(1);

        cluster.train("b").says("m-4/gate", "revision 2) was rolled back").has_live(1);
        cluster.train("fixed").has_live(4);
    }
}

#[test]
fn rollback_past_two_changes_holds_each_when_the_other_is_reverted() {
    let (model, server) = (CHANGES[0], CHANGES[4]);
    let cases = [(model, server, true), (server, model, true), (model, CHANGES[1], false)];
    for (first, second, is_training_repeatable) in cases {
        let mut cluster = Cluster { is_training_repeatable, ..Cluster::live() };
        let original = cluster.repository.working_tree.clone();
        second(first(&mut cluster).push()).push().roll_back_to(Some(1));

        for kept in [first, second] {
            cluster.repository.working_tree = original.clone();
            kept(&mut cluster).push().has_revisions(3);
        }

        cluster.repository.working_tree = original;
        cluster.train("fixed").has_revisions(4);
    }
}

#[test]
fn one_off_parameter_does_not_free_code_that_was_kept_from_a_skipped_release() {
    let mut cluster = with_unrepeatable_training();
    cluster.edit_pipeline("stages:", "params: { rate: 5 }\nstages:").push();
    cluster.edit("train.py", "import layers  # faulty").train("b").edit("layers.py", "first");
    cluster.repository.commits.push(cluster.repository.working_tree.clone());
    cluster.run_commit(3, |run| drop(run.params.insert("rate".into(), "9".into())));

    cluster.has_live(4).roll_back_to(Some(2));

    cluster.push_readme().says("m-5/gate", "sources: file train.py").has_live(2);
}

#[test]
fn model_that_kept_part_of_a_skipped_change_stays_out_of_its_alias() {
    let mut cluster = with_unrepeatable_training();
    cluster.edit("train.py", "import layers  # faulty").train("b");
    cluster.edit("codec.py", "faster").train("first").roll_back_to(Some(1));

    let pipeline = cluster.repository.working_tree["runyard.yaml"].clone();
    let deploy_stage = &pipeline[pipeline.find("  serve:").expect("a stage")..];
    cluster.edit_pipeline(deploy_stage, "").push();

    cluster.says("m-4/gate", "revision 3) was rolled back").has_live(1);
}

#[test]
fn undone_rollback_frees_the_releases_that_it_skipped() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").edit_pipeline("train.py", "train.py --fast").push().has_live(3);
    cluster.retire(1);

    // The second rollback comes before the first one's revision is ready.
    cluster.env.ok(rollback(Some(1)));
    cluster.undo_rollback().has_live(3);

    cluster.push_readme().has_live(4);
}

#[test]
fn going_forward_to_a_skipped_release_frees_its_server() {
    let mut cluster = with_unrepeatable_training();
    cluster.edit("codec.py", "faster").train("b").train("c").retire(1).retire(2);

    cluster.roll_back_to(Some(1)).roll_back_to(Some(2)).has_live(2);

    cluster.train("fixed").has_live(4);
}

#[test]
fn skipped_release_stays_out_if_its_selection_is_undone() {
    for (file, text) in [("codec.py", "broken"), ("train.py", "import layers  # broken")] {
        let mut cluster = with_unrepeatable_training();
        cluster.edit(file, text).push().train("c").retire(1).retire(2);
        cluster.roll_back_to(Some(1));

        // The next rollback comes before the selected revision is ready.
        cluster.env.ok(rollback(Some(2)));
        cluster.undo_rollback().has_live(1);

        cluster.train("fixed").says("m-4/gate", "revision 2) was rolled back").has_live(1);
    }
}

#[test]
fn selected_release_frees_what_it_kept_from_earlier_skipped_ones() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").push_readme().train("c").retire(1).retire(2).retire(3);

    cluster.roll_back_to(Some(1)).roll_back_to(Some(3)).has_live(3);

    cluster.train("b").has_live(5);
    cluster.train("c").says("m-6/gate", "revision 4) was rolled back");
}

#[test]
fn freed_release_is_held_again_by_the_next_rollback_past_it() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").edit("train.py", "import layers  # faster").push().train("c");
    cluster.retire(1).retire(2).retire(3);

    cluster.roll_back_to(Some(1)).roll_back_to(Some(3)).roll_back_to(Some(1)).has_live(1);

    cluster.edit("train.py", "import layers").train("b").has_live(1);
    cluster.says("m-5/gate", "revision 2) was rolled back");
}

#[test]
fn skipped_server_is_no_fallback_for_the_next_release() {
    let mut cluster = Cluster::live();
    cluster
        .edit("codec.py", "broken")
        .push()
        .edit("codec.py", "worse")
        .push()
        .roll_back_to(Some(1));

    cluster.edit("codec.py", "fixed").push().has_revisions(4);

    assert_eq!(cluster.deployment().rollback_successor(4), Some(1));
}

#[test]
fn rollback_to_a_newer_revision_says_how_to_go_forward() {
    let mut cluster = with_unrepeatable_training();
    cluster.train("b").train("c").roll_back_to(Some(1));

    let refusal = cluster.env.apply(rollback(Some(2))).outcome.expect_err("revision 1 serves");

    assert!(refusal.to_string().contains("run its commit again"), "{refusal}");
    cluster.run_commit(1, |_| ()).approve("m-4/gate").has_live(4);
}

#[test]
fn skipped_change_that_kept_the_weights_neither_blocks_a_fix_nor_counts_as_one() {
    let mut cluster = Cluster::new();
    cluster.edit_pipeline("    code: [serve.py]\n", "").edit("upstream", "first").push();
    cluster.edit("upstream", "moved").push().train("b").has_revisions(3).roll_back_to(Some(1));
    cluster.is_training_repeatable = false;

    cluster.edit("upstream", "moved again").push().has_revisions(3);

    cluster.train("fixed").has_revisions(4);
}

#[test]
fn change_that_kept_the_weights_stays_a_suspect_of_the_server() {
    let mut cluster = Cluster::new();
    cluster.edit("train.py", "import layers\nimport codec").train("first").train("faulty");
    cluster.edit("codec.py", "faulty").push().has_revisions(3).roll_back_to(Some(1));

    cluster.train("fixed").has_revisions(3);

    cluster.edit("codec.py", "fixed").push().has_revisions(4);
}

#[test]
fn one_off_parameter_of_a_skipped_release_is_not_new_in_the_next() {
    let with_rate = |run: &mut SubmitRun| drop(run.params.insert("rate".into(), "9".into()));
    let tried = || {
        let mut cluster = with_unrepeatable_training();
        cluster
            .edit_pipeline("stages:", "params: { rate: 5 }\nstages:")
            .push()
            .edit("layers.py", "b");
        cluster.repository.commits.push(cluster.repository.working_tree.clone());
        cluster.run_commit(2, with_rate).edit_pipeline("rate: 5", "rate: 9");
        cluster
    };

    let mut committed = tried();
    committed.edit("train.py", "import layers  # faulty").push().has_live(4).roll_back_to(Some(2));
    committed.edit_pipeline("rate: 9", "rate: 5").train("first").has_live(2);

    let mut repeated = tried();
    repeated.run_commit(2, with_rate).has_live(4).roll_back_to(Some(2));
    repeated.train("fixed").has_live(5);
}
