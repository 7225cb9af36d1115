//! F17: a request that is retried with its idempotency key, after a lost response, has no further
//! effect and gets the same response.

use runyard_proto::v1::{
    CreateTokenRequest, ListMaintenanceRequest, ListTokensRequest, PlanMaintenanceRequest,
    RemoveUserRequest,
};
use runyard_transport::RequestKey;
use tonic::{Code, Request};

use crate::common::Group;

fn keyed<T>(key: &RequestKey, message: T) -> Request<T> {
    let mut request = Request::new(message);
    key.add_to_metadata(request.metadata_mut());
    request
}

#[tokio::test(flavor = "multi_thread")]
async fn f17_retried_request_is_applied_once_and_returns_same_response() {
    let group = Group::start().await;
    group.grant("eve", "viewer", "").await;
    let (first, second) = (RequestKey::generate(), RequestKey::generate());
    let make = async |key: &RequestKey| {
        let (kind, name) = ("user".into(), "eve".into());
        let request = CreateTokenRequest { kind, name, ..CreateTokenRequest::default() };
        let made = group.fleet(&group.admin).create_token(keyed(key, request)).await;
        made.expect("a token").into_inner().token
    };
    let token = make(&first).await;
    assert_eq!(make(&first).await, token, "nobody has another one that he never saw");
    assert_ne!(make(&second).await, token);
    let listed = group.fleet(&group.admin).list_tokens(ListTokensRequest::default()).await;
    let listed = listed.expect("a list").into_inner().items;
    assert_eq!(listed.iter().filter(|token| token.name == "eve").count(), 2);

    // Without a key, the window would be planned twice.
    group.join("node-1").await;
    let plan = async |key: Option<&RequestKey>| {
        let (node, from_ms, lasts_ms) = ("node-1".into(), u64::MAX / 2, 1_000);
        let request = PlanMaintenanceRequest { node, from_ms, lasts_ms, ..Default::default() };
        let request = match key {
            Some(key) => keyed(key, request),
            None => Request::new(request),
        };
        let planned = group.fleet(&group.admin).plan_maintenance(request).await;
        planned.expect("planned").into_inner().number
    };
    let key = RequestKey::generate();
    let numbers =
        [plan(Some(&key)).await, plan(Some(&key)).await, plan(None).await, plan(None).await];
    assert_eq!(numbers, [1, 1, 2, 3]);
    let planned = group.fleet(&group.admin).list_maintenance(ListMaintenanceRequest {}).await;
    assert_eq!(planned.expect("a list").into_inner().items.len(), 3);

    // Retrying a removal succeeds instead of returning `NotFound`.
    let remove = async |key: &RequestKey| {
        let request = RemoveUserRequest { name: "eve".into() };
        group.fleet(&group.admin).remove_user(keyed(key, request)).await
    };
    let key = RequestKey::generate();
    for _ in 0..2 {
        remove(&key).await.expect("removed");
    }
    let refused = remove(&RequestKey::generate()).await.expect_err("she is gone");
    assert_eq!(refused.code(), Code::NotFound);
    group.stop().await;
}
