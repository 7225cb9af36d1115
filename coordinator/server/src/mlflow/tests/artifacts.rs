//! Tests the artifact proxy.

use super::TestClient::{Admin, Stage};
use super::*;

#[tokio::test]
async fn artifact_is_listed_and_served_as_an_attachment() {
    let world = MlflowFixture::new().await;
    let run = world.create_run(Admin, json!([])).await;
    let (path, page) = (artifact(&run, "report/a%20b.html"), "<script>alert(1)</script>");
    world.send(Admin, "PUT", &path, page).await.ok();

    let bearer = format!("Bearer {}", world.server.token);
    let response = world.http("GET", &path, &[("authorization", &bearer)], Body::empty()).await;
    assert_eq!(response.text, page);
    for (name, value) in [
        ("content-type", "application/octet-stream"),
        ("content-disposition", "attachment"),
        ("content-length", "25"),
        ("x-content-type-options", "nosniff"),
        ("content-security-policy", "default-src 'none'; sandbox"),
    ] {
        assert_eq!(response.header(name), value);
    }

    let file = |path| json!([{ "path": path, "is_dir": false, "file_size": 25 }]);
    let by_proxy = format!("/api/2.0/mlflow-artifacts/artifacts?path=0/{run}/artifacts/report");
    assert_eq!(world.send(Admin, "GET", &by_proxy, "").await.ok()["files"], file("a b.html"));
    let by_run = format!("GET artifacts/list?run_id={run}&path=report");
    assert_eq!(
        world.call(Admin, &by_run, Value::Null).await.ok()["files"],
        file("report/a b.html")
    );
    world.send(Admin, "DELETE", &artifact(&run, "report"), "").await.ok();
    world.send(Admin, "GET", &path, "").await.fails(404, "RESOURCE_DOES_NOT_EXIST");
}

#[tokio::test]
async fn artifact_path_cannot_leave_its_run() {
    let world = MlflowFixture::new().await;
    let other = world.create_run(Admin, json!([])).await;
    world.send(Admin, "PUT", &artifact(&other, "weights"), "original").await.ok();
    let own = world.create_run(Stage(TRAIN), json!([])).await;
    let climbing = format!("../../{other}/artifacts/weights");
    let encoded = climbing.replace('.', "%2e").replace('/', "%2f");
    let twice = encoded.replace('%', "%25");
    let mut paths = [&climbing, &encoded, &twice, "/absolute", "nul%00", "%ff", ".."]
        .map(|path| artifact(&own, path))
        .to_vec();
    paths.push(artifact(&own, "x").replace("/artifacts/x", "/points"));
    for path in &paths {
        for method in ["GET", "PUT", "DELETE"] {
            world.send(Stage(TRAIN), method, path, "replaced").await.is_invalid();
        }
    }
    assert_eq!(
        world.send(Stage(TRAIN), "GET", &artifact(&other, "weights"), "").await.text,
        "original"
    );
}

#[tokio::test]
async fn only_names_that_the_client_can_list_are_stored() {
    let world = MlflowFixture::new().await;
    let run = world.create_run(Admin, json!([])).await;
    world.send(Admin, "PUT", &artifact(&run, "fold%231.png"), "x").await.is_invalid();
    for name in ["a%2520b", "100%25"] {
        world.send(Admin, "PUT", &artifact(&run, name), "x").await.ok();
        assert_eq!(world.send(Admin, "GET", &artifact(&run, name), "").await.text, "x");
    }
    let list =
        world.call(Admin, &format!("GET artifacts/list?run_id={run}"), Value::Null).await.ok();
    assert_eq!([&list["files"][0]["path"], &list["files"][1]["path"]], ["100%", "a b"]);
}

#[tokio::test]
async fn broken_upload_stores_nothing() {
    let world = MlflowFixture::new().await;
    let path = artifact(&world.create_run(Stage(TRAIN), json!([])).await, "weights");
    let without_end = vec![track_request::Part::Body(Bytes::from_static(b"half"))];
    world.tunnel(("n1", TRAIN), ("PUT", &path), without_end).await.fails(408, "DEADLINE_EXCEEDED");
    let bearer = format!("Bearer {}", world.server.token);
    let headers = [("authorization", bearer.as_str()), ("content-length", "8")];
    assert_eq!(world.http("PUT", &path, &headers, "half".into()).await.status, 408);
    world.send(Admin, "GET", &path, "").await.fails(404, "RESOURCE_DOES_NOT_EXIST");
}

#[tokio::test]
async fn upload_stops_when_its_token_is_revoked() {
    let world = std::sync::Arc::new(MlflowFixture::new().await);
    let path = artifact(&world.create_run(Stage(TRAIN), json!([])).await, "weights");
    let during = std::sync::Arc::clone(&world);
    let body = Body::from_stream(stream::once(async move {
        during.server.revoke().await;
        Ok::<_, std::io::Error>("late")
    }));
    let bearer = format!("Bearer {}", world.server.token);
    assert_eq!(world.http("PUT", &path, &[("authorization", &bearer)], body).await.status, 403);
    world.send(Stage(TRAIN), "GET", &path, "").await.fails(404, "RESOURCE_DOES_NOT_EXIST");
}
