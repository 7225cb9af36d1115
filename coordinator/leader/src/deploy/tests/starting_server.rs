//! Tests what users are told about a replica that is not ready yet.

use std::sync::Arc;

use runyard_types::TimestampMs;

use super::fleet::Fleet;
use crate::deploy::starting_server::starting_server;

#[test]
fn deploy_task_has_the_last_probe_of_its_replica_until_that_is_ready() {
    let mut fleet = Fleet::with_gpus(&[1]);
    fleet.tamper = Box::new(|report| {
        report.ready = false;
        for replica in &mut report.replicas {
            (replica.ready, replica.not_ready) = (false, "GET / returned 404".into());
        }
    });
    let task = fleet.submit("one", "replicas: 1");
    let shown = |fleet: &Fleet| {
        let state = &fleet.env.state;
        starting_server(&fleet.soft_state, state, state.clock.wall, &state.tasks[&task])
    };

    fleet.run_until(|fleet| shown(fleet).is_some());
    let server = shown(&fleet).unwrap();
    assert_eq!(server.worker, "digits@1/replica[0].1:0");
    assert_eq!((server.last_probe.as_str(), server.is_slow), ("GET / returned 404", false));
    let state = &fleet.env.state;
    let later = TimestampMs(state.clock.wall.0 + 20_000);
    assert!(starting_server(&fleet.soft_state, state, later, &state.tasks[&task]).unwrap().is_slow);

    let set_gateway = |fleet: &mut Fleet, address: &str| {
        let node = fleet.env.state.nodes.get_mut(&super::gateway()).unwrap();
        Arc::make_mut(node).gateway = address.into();
    };
    set_gateway(&mut fleet, "");
    assert!(shown(&fleet).unwrap().last_probe.starts_with("no node runs a gateway"));

    set_gateway(&mut fleet, "127.0.0.1:8080");
    fleet.tamper = Box::new(|_| {});
    fleet.run_for(1);
    assert_eq!(shown(&fleet), None);
}
