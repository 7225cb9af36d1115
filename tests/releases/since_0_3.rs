//! Uses what recordings have since 0.3.0. The checks share clusters, because each start takes seconds.

use runyard_harness::skip;

use crate::clock::{find_libfaketime, set_clock_to_recording};
use crate::cluster::RecordedCluster;
use crate::release::Release;
use crate::{capture, data, promotions, sign_on};

#[test]
fn holds_seeds_capture_and_sign_on_continue_before_finalize() {
    assert_work_continues(false);
}

#[test]
fn holds_seeds_capture_and_sign_on_continue_after_finalize() {
    assert_work_continues(true);
}

#[test]
fn logins_and_traffic_history_outlast_the_upgrade() {
    let Some(library) = find_libfaketime() else { return skip("no libfaketime") };

    for release in Release::since("0.3.0") {
        let mut cluster = RecordedCluster::unpack(&release);
        // A login expires after 12 hours, and the history after a day.
        set_clock_to_recording(&mut cluster, &library);
        cluster.start_server("server");
        sign_on::assert_recorded_logins_have_their_roles(&cluster);
        capture::assert_history_has_requests(&cluster);

        cluster.finalize();
        sign_on::assert_recorded_logins_have_their_roles(&cluster);
        capture::assert_history_has_requests(&cluster);
        sign_on::assert_unmapped_group_ends_login(&cluster);
    }
}

fn assert_work_continues(is_finalized: bool) {
    for release in Release::since("0.3.0") {
        let projects = ["hold", "pending", "seeds", "capture", "data"];
        let cluster = RecordedCluster::start_collected(&release, is_finalized, &projects);

        data::assert_partial_outputs_download(&cluster);
        sign_on::assert_new_login_finds_recorded_user(&cluster);
        promotions::assert_pending_aliases_settle(&cluster);
        promotions::assert_hold_lasts_until_its_source_changes(&cluster);
        promotions::assert_gate_evaluates_recorded_seeds(&cluster);
        capture::assert_traffic_becomes_labelled_rows(&cluster);
    }
}
