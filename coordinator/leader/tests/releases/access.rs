//! Tests which deployments need a key, and the release of one that is open.

use std::collections::BTreeMap;
use std::sync::Arc;

use runyard_leader::deployment_access::{check_access, lacks_key};
use runyard_state::entity::{Deployment, DeploymentAccess, Node};

use crate::cluster::Cluster;
use crate::team::{name, project};

#[test]
fn public_needs_no_new_revision_and_outlasts_a_rollback() {
    let mut cluster = Cluster::live();
    assert!(cluster.deployment().needs_key() && !cluster.deployment().needs_key_on_loopback());

    cluster.edit_pipeline("      name: m\n", "      name: m\n      public: true\n").push();
    cluster.has_revisions(1).train("b").roll_back();
    assert!(!cluster.deployment().needs_key() && cluster.deployment().labels_need_key());
}

#[test]
fn public_false_closes_a_public_deployment() {
    let mut cluster = Cluster::live();
    cluster.edit_pipeline("      name: m\n", "      name: m\n      public: true\n").push();
    cluster.edit_pipeline("public: true", "public: false").push();
    assert!(cluster.deployment().needs_key());
}

#[test]
fn release_to_an_open_deployment_is_refused_only_if_other_hosts_reach_it() {
    let text =
        "version: 3\nname: p\nstages:\n  serve: { deploy: { name: m, model: m@1, run: x } }\n";
    let pipeline = runyard_pipeline::parse("runyard.yaml", text).expect("valid").pipeline;
    let private = pipeline.stages[0].deploy().expect("a deploy stage");
    let public = runyard_pipeline::Deploy { public: Some(true), ..private.clone() };
    let closing = runyard_pipeline::Deploy { public: Some(false), ..private.clone() };
    let mut cluster = Cluster::live();
    cluster.env.node("gateway", &[]);
    let open = Deployment { access: DeploymentAccess::Undeclared, ..cluster.deployment().clone() };

    for (listen, url, version, is_exposed) in [
        ("127.0.0.1:80", "", "0.7.0", false),
        ("10.0.0.7:80", "", "0.7.0", true),
        ("127.0.0.1:80", "https://models.test", "0.7.0", true),
        ("127.0.0.1:80", "", "0.6.0", true),
    ] {
        let mut state = cluster.env.state.clone();
        let mut node = Node::clone(state.nodes.values().next().expect("a node"));
        (node.gateway, node.gateway_url) = (listen.into(), url.into());
        node.version = version.into();
        state.nodes.insert_mut(node.name.clone(), Arc::new(node));
        assert_eq!(lacks_key(&state, cluster.deployment()), is_exposed, "{listen} {url}");
        assert_eq!(check_access(&state, &project(), private), Ok(()));

        state.deployments.insert_mut((project(), name("m")), Arc::new(open.clone()));
        assert_eq!(check_access(&state, &project(), private).is_err(), is_exposed);
        assert_eq!(check_access(&state, &project(), &public).is_err(), version == "0.6.0");

        // Only `public: false` closes a public deployment, even if it has keys for its labels.
        for api_keys in [None, Some(BTreeMap::new())] {
            let would_close = is_exposed || api_keys.is_some();
            let live = Deployment { access: DeploymentAccess::Public, api_keys, ..open.clone() };
            state.deployments.insert_mut((project(), name("m")), Arc::new(live));
            assert_eq!(check_access(&state, &project(), private).is_err(), would_close);
            assert_eq!(check_access(&state, &project(), &closing), Ok(()));
        }
    }
}
