//! Tests the roles and the idempotency of the requests about sweeps.

use runyard_proto::v1::sweeps_client::SweepsClient;
use runyard_proto::v1::{CancelRequest, ExtendSweepRequest, GetSweepRequest, StopSweepRequest};
use runyard_transport::{AuthInterceptor, RequestKey};
use tonic::{Code, Request};

use crate::common::Group;
use crate::roles::{submit, token};

const DEPLOYS: &str = "version: 3
name: t
stages:
  search:
    run: train $RUNYARD_PARAM_X
    tune: { metric: { name: m, goal: min }, trials: 2, parameters: { x: { min: 0, max: 99 } } }
  serve: { deploy: { name: digits, model: digits@1, run: x }, needs: search }
";

#[tokio::test(flavor = "multi_thread")]
async fn sweep_is_extended_once_per_request_and_reopened_only_with_the_role_of_a_retry() {
    let group = Group::start().await;
    group.grant("bob", "viewer", "vision").await;
    let bob = token(&group, "bob", "", "").await;
    let run = submit(&group, &group.admin, "vision", DEPLOYS).await.expect("an admin may");
    let (project, stage) = ("vision".to_owned(), String::new());
    let sweeps = || {
        SweepsClient::with_interceptor(group.anybody().lazy_channel(), AuthInterceptor::new(&bob))
    };
    let extend = async |key: &RequestKey| {
        let (project, run) = (project.clone(), run.clone());
        let message = ExtendSweepRequest { project, run, trials: 5, ..Default::default() };
        let mut request = Request::new(message);
        key.add_to_metadata(request.metadata_mut());
        let answer = sweeps().extend_sweep(request).await.map_err(|error| error.code())?;
        Ok::<_, Code>(answer.into_inner().progress.map(|progress| progress.planned))
    };

    let get = GetSweepRequest { project: project.clone(), run: run.clone(), stage };
    assert_eq!(
        sweeps().get_sweep(get).await.expect("a viewer may").into_inner().name,
        "t-1/search"
    );
    assert_eq!(extend(&RequestKey::generate()).await, Err(Code::PermissionDenied));
    let stop =
        StopSweepRequest { project: project.clone(), run: run.clone(), ..Default::default() };
    let refused = sweeps().stop_sweep(stop).await.expect_err("a viewer may not");
    assert_eq!(refused.code(), Code::PermissionDenied);

    group.grant("bob", "submitter", "vision").await;
    let key = RequestKey::generate();
    assert_eq!([extend(&key).await, extend(&key).await], [Ok(Some(7)); 2]);
    assert_eq!(extend(&RequestKey::generate()).await, Ok(Some(12)));

    let cancel = CancelRequest { project: project.clone(), run: run.clone(), ..Default::default() };
    group.runs(&bob).cancel(cancel).await.expect("a submitter may");
    assert_eq!(extend(&RequestKey::generate()).await, Err(Code::PermissionDenied), "it deploys");
    group.grant("bob", "operator", "vision").await;
    assert_eq!(extend(&RequestKey::generate()).await, Ok(Some(17)));
}
