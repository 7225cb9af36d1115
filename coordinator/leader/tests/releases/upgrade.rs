//! Tests releases that began under state version 4.

use runyard_state::{Command, STATE_VERSION, SetVersion};

use crate::cluster::Cluster;
use crate::team::{name, project};

impl Cluster {
    fn live_at_version_4() -> Self {
        let mut cluster = Self::new();
        cluster.env.state.version = 4;
        cluster.push().has_live(1);
        cluster
    }

    fn finalize(&mut self) -> &mut Self {
        self.apply(Command::SetVersion(SetVersion {
            version: STATE_VERSION,
            principal: "ada".into(),
        }))
    }
}

#[test]
fn rollout_in_mid_step_finishes() {
    let mut cluster = Cluster::live_at_version_4();
    cluster.stall("m@2").train("b").finalize().has_alias("champion", "2 pending");

    cluster.resume("m@2").has_live(2).has_history("replaced live");
}

#[test]
fn alias_returns_if_the_release_then_stops_short() {
    let mut cluster = Cluster::live_at_version_4();

    cluster.require_approval().train("b").finalize().reject("m-2/serve").has_live(1);
}

#[test]
fn alias_does_not_return_to_a_revision_that_is_being_rolled_back() {
    let mut cluster = Cluster::live_at_version_4();
    cluster.train("b").train("c").require_approval().train("d");

    cluster.stall("m@4").roll_back_to(Some(1)).finalize().reject("m-4/serve");

    cluster.has_alias("champion", "1").resume("m@4").has_live(1);
}

#[test]
fn earlier_rollback_holds_until_an_approval() {
    let mut cluster = Cluster { is_training_repeatable: false, ..Cluster::live_at_version_4() };
    cluster.train("b").roll_back().finalize();

    cluster.push_readme().has_history("live rolled_back waiting");
    cluster.approve("m-3/gate").has_live(3).train("c").has_live(4);
}

#[test]
fn waiting_gate_needs_one_approval() {
    let mut cluster = Cluster::live_at_version_4();
    cluster.train("b").roll_back().push_readme().finalize();

    cluster.has_history("live rolled_back waiting").approve("m-3/gate").has_live(3);
}

#[test]
fn deployment_keeps_its_approval() {
    let mut cluster = Cluster::live_at_version_4();
    cluster.require_approval().train("b").approve("m-2/serve").finalize();

    cluster.override_champion(1).serves(2).has_event("runyard deploy promote m");
}

#[test]
fn release_that_failed_on_staging_is_not_taken_for_released() {
    let mut cluster = Cluster::live_at_version_4();

    cluster.add_staging().fail("staging@1").train("b").finalize();

    cluster.has_history("live stopped");
}

#[test]
fn revision_that_followed_an_alias_on_staging_is_a_staging_revision() {
    let mut cluster = Cluster::live_at_version_4();
    cluster.add_staging().train("b").override_champion(1).finalize();

    let staging = cluster.env.state.deployment(&project(), &name("staging")).expect("deployed");
    let records = staging.revisions.iter().filter_map(|revision| revision.release.as_ref());
    assert_eq!(Vec::from_iter(records.map(|record| record.is_staging)), [true, true]);
}
