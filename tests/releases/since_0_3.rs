//! Uses the logins and the traffic history, which recordings have since 0.3.0 and which expire.

use runyard_harness::skip;

use crate::clock::{find_libfaketime, set_clock_to_recording};
use crate::cluster::RecordedCluster;
use crate::release::Release;
use crate::{capture, sign_on};

#[test]
fn logins_and_traffic_history_outlast_the_upgrade() {
    let Some(library) = find_libfaketime() else { return skip("no libfaketime") };

    for release in Release::sampled_since("0.3.0") {
        let mut cluster = RecordedCluster::unpack(&release);
        // A login expires after 12 hours, and the history after a day.
        set_clock_to_recording(&mut cluster, &library);
        cluster.start_server("server");
        sign_on::assert_recorded_logins_have_their_roles(&cluster);
        capture::assert_history_has_requests(&cluster);
        sign_on::assert_unmapped_group_ends_login(&cluster);
    }
}
