//! Tests the questions of a deploy stage: about a lower `keep`, and about steps that lack capacity.

use runyard_state::entity::CapturedRows;
use runyard_state::{Command, CommitCapture, NewCapturedVersion, VersionContent};
use runyard_types::{Digest, DurationMs, TimestampMs};

use crate::cluster::Cluster;
use crate::team::{name, project};

const DAY_MS: u64 = 86_400_000;
const SKIPS: &str = "without its steps";
const DELETES: &str = "deletes them and their labels";

/// Returns a cluster whose only GPU serves version 1.
fn one_gpu() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.replicas_need_gpus = true;
    cluster.env.node("gpu", &[]);
    cluster.env.devices("gpu", 1);
    cluster.edit_pipeline("needs: smoke", "needs: smoke\n    resources: { gpu: 1 }");
    cluster.train("first").has_live(1);
    cluster
}

/// Returns a cluster that keeps rows for 90 days, and has one that is 30 days old.
fn with_old_row(labelled: u64) -> Cluster {
    let mut cluster = Cluster::live();
    let capture = "      capture: { to: traffic, keep: 90d }\n      rollout:";
    cluster.edit_pipeline("      rollout:", capture).push();

    let time = Some(TimestampMs(cluster.env.state.clock.wall.0 - 30 * DAY_MS));
    let version = NewCapturedVersion {
        content: VersionContent { root: Digest::of(b"rows"), bytes: 1, files: 1 },
        current: CapturedRows {
            rows: 1,
            labelled,
            oldest: time,
            newest: time,
            first_file_end: time,
        },
        new_rows: 1,
        new_labels: labelled,
        principal: None,
    };
    cluster.apply(Command::CommitCapture(Box::new(CommitCapture {
        project: project(),
        dataset: name("traffic"),
        commits: 0,
        base: 0,
        dropped_fields: Vec::new(),
        consumed: Vec::new(),
        version: Some(version),
        waiting_labels: None,
        label_delivery: None,
        skipped: Default::default(),
    })));
    cluster
}

impl Cluster {
    #[track_caller]
    fn keeps_days(&mut self, days: u64) -> &mut Self {
        let capture = self.env.state.capture(&project(), &name("traffic")).expect("a capture");
        assert_eq!(capture.settings.keep, DurationMs(days * DAY_MS));
        self
    }
}

#[test]
fn yes_about_skipped_steps_carries_until_the_steps_change() {
    let mut cluster = one_gpu();
    cluster.push_readme().says("m-2/serve", "no change");
    cluster.train("second").says("m-3/serve", SKIPS).serves(1).approve("m-3/serve").has_live(2);

    cluster.train("third").has_live(3);
    cluster.edit_pipeline("[10%]", "[20%]").train("fourth").says("m-5/serve", SKIPS).serves(3);
}

#[test]
fn no_about_skipped_steps_keeps_the_release_out_and_a_retry_with_capacity_asks_nothing() {
    let mut cluster = one_gpu();
    cluster.train("second").reject("m-2/serve").has_live(1);

    cluster.env.devices("gpu", 2);
    cluster.retry("m-2").has_live(2);
}

#[test]
fn rollout_without_steps_and_a_rollback_ask_nothing_without_capacity() {
    let mut cluster = one_gpu();
    cluster.edit_pipeline("rollout: { steps: [10%] }", "").train("second").has_live(2);
    cluster.retire(1).roll_back().has_live(1);
}

#[test]
fn approval_stage_asks_its_questions_in_one_request() {
    let mut cluster = one_gpu();
    cluster.require_approval().train("second");
    cluster.says("m-2/serve", "needs `approval: operator`").says("m-2/serve", SKIPS);
    cluster.approve("m-2/serve").has_live(2);

    cluster.train("third").serves(2).approve("m-3/serve").has_live(3);
}

#[test]
fn lower_keep_waits_before_it_deletes_labelled_rows() {
    let mut cluster = with_old_row(1);
    cluster.edit_pipeline("90d", "60d").push().keeps_days(60);

    cluster.edit_pipeline("60d", "7d").push().says("m-4/serve", DELETES).keeps_days(60);
    cluster.reject("m-4/serve").train("second").says("m-5/serve", DELETES).keeps_days(60).serves(1);
    cluster.approve("m-5/serve").keeps_days(7).has_live(2);
}

#[test]
fn lower_keep_deletes_rows_without_labels_unasked() {
    with_old_row(0).edit_pipeline("90d", "7d").push().keeps_days(7);
}

#[test]
fn stages_ask_no_questions_before_state_version_9() {
    let (mut steps, mut keep) = (one_gpu(), with_old_row(1));
    (steps.env.state.version, keep.env.state.version) = (8, 8);

    steps.train("second").has_live(2);
    keep.edit_pipeline("90d", "7d").push().keeps_days(7);
}
