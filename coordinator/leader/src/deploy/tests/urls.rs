//! Which deployment gets a URL that several projects could claim.

use runyard_state::entity::{ResolvedInput, ResolvedSource, RevisionRelease, WorkerInput};
use runyard_types::Protocol;

use super::*;

/// Returns a serving deployment that was created at `created_ms`.
fn created(project: &str, name: &str, created_ms: u64) -> Deployment {
    let mut first = revision(1, RevisionState::Serving, 0, 0);
    first.created_at = TimestampMs(created_ms);
    let (project, name) = (project.parse().unwrap(), name.parse().unwrap());
    Deployment { project, name, ..deployment(0, vec![first]) }
}

fn routes_of(deployments: [Deployment; 2]) -> Vec<Route> {
    let mut state = state(&deployments[0]);
    for deployment in deployments {
        let key = (deployment.project.clone(), deployment.name.clone());
        state.deployments.insert_mut(key, deployment.into());
    }
    routes(&state)
}

#[test]
fn older_deployment_keeps_the_plain_name_and_the_unnamed_grpc_calls() {
    let mut deployments = [created("a", "shop", 2), created("b", "shop", 1)];
    deployments.iter_mut().for_each(|each| each.revisions[0].spec.protocol = Protocol::Grpc);

    let routes = routes_of(deployments);
    let claims =
        Vec::from_iter(routes.iter().map(|route| (route.needs_project, route.grpc_default)));
    assert_eq!(claims, [(true, false), (false, true)]);
}

#[test]
fn plain_name_is_not_inherited_when_its_owner_is_removed() {
    let removed = Deployment { removed_up_to: 1, ..created("a", "shop", 1) };
    let later = Deployment { needs_project_in_url: true, ..created("b", "shop", 2) };
    assert!(routes_of([removed, later])[0].needs_project);
}

#[test]
fn host_name_does_not_capture_the_path_of_an_older_deployment() {
    for (host_claimed_ms, reserved) in [(3, vec!["ml.example.com/shop@b"]), (1, vec![])] {
        let mut with_host = created("a", "chat", host_claimed_ms);
        let first = &mut with_host.revisions[0];
        first.spec.options.traffic.hosts = vec!["ml.example.com".into()];
        first.release = Some(RevisionRelease {
            number: 1,
            origin: None,
            server_code: None,
            is_staging: false,
            pins_on_rollback: false,
            input_releases: Default::default(),
        });

        assert_eq!(routes_of([with_host, created("b", "shop", 2)])[0].reserved_names, reserved);
    }
}

#[test]
fn failed_revision_gives_no_claim_to_the_unnamed_grpc_calls() {
    let mut retried = created("a", "chat", 3);
    retried.revisions.insert(0, revision(0, RevisionState::Failed, 0, 0));
    retried.revisions.iter_mut().for_each(|revision| revision.number += 1);
    let mut deployments = [retried, created("b", "shop", 2)];
    let revisions = deployments.iter_mut().flat_map(|deployment| &mut deployment.revisions);
    revisions.for_each(|revision| revision.spec.protocol = Protocol::Grpc);

    assert!(routes_of(deployments)[1].grpc_default);
}

#[test]
fn model_inputs_stay_adapters_only_after_a_revision_that_had_them() {
    let plain = revision(1, RevisionState::Serving, 0, 0).spec;
    let resolved = ResolvedInput {
        declared_source: "model://acme@1".into(),
        source: ResolvedSource::Tree(Digest::of(b"acme")),
        ..ResolvedInput::git(String::new(), String::new())
    };
    let (include, chosen_patterns) = (Vec::new(), Vec::new());
    let input = WorkerInput { resolved, include, hub: None, chosen_patterns, may_be_empty: false };
    let implied = RevisionSpec { inputs: vec![input], ..plain.clone() };
    let mut without = implied.clone();
    without.options.adapters = Some(Vec::new());

    for (spec, previous, expected) in [
        (&plain, None, &plain),
        (&implied, None, &without),
        (&implied, Some(&plain), &without),
        (&implied, Some(&without), &without),
        (&implied, Some(&implied), &implied),
        (&without, Some(&implied), &without),
    ] {
        let mut spec = spec.clone();
        crate::routes::settle_adapters(&mut spec, previous);
        assert_eq!(&spec, expected);
    }
}
