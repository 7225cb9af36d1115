//! Tests of artifacts.

use runyard_blobs::chunk::split_into_chunks;
use runyard_blobs::tree::TreeBuilder;
use runyard_blobs::{Chunk, RelPath};

use super::*;

async fn names(tracking: &ProjectTracking, owner: &ArtifactOwner, path: &str) -> Vec<String> {
    let listed = tracking.list_artifacts(owner, path).await.expect("a listing");
    listed.iter().map(|entry| format!("{} {:?}", entry.name, entry.bytes)).collect()
}

#[tokio::test]
async fn files_are_stored_listed_replaced_and_deleted() {
    let test = TestProject::new();
    let owner = ArtifactOwner::Run(new_run(&test.user).await);
    assert!(names(&test.user, &owner, "").await.is_empty());
    for (path, data) in [("a/b/c", "old"), ("a/b/c", "newer"), ("a/empty", ""), ("z", "z")] {
        put(&test.user, &owner, path, data.as_bytes()).await.expect("stored");
    }
    assert_invalid(put(&test.user, &owner, "a/b", b"x").await, "both a file and a directory");
    assert_invalid(put(&test.user, &owner, "z/below", b"x").await, "both a file and a directory");
    let loaded = test.successor();
    assert_eq!(names(&loaded, &owner, "a").await, ["b None", "empty Some(0)"]);
    assert_eq!(get(&loaded, &owner, "a/b/c").await, b"newer");
    assert_eq!(get(&loaded, &owner, "a/empty").await, b"");
    assert_invalid(loaded.open_artifact(&owner, "a").await, "is a directory");
    assert!(matches!(loaded.open_artifact(&owner, "z/x").await, Err(TrackingError::NotFound(_))));

    for path in ["a/b", "a/empty", "missing/too", "z/below"] {
        loaded.delete_artifact(&owner, path).await.expect("deleted");
    }
    assert_eq!(names(&loaded, &owner, "").await, ["z Some(1)"]);
}

#[tokio::test]
async fn paths_cannot_leave_their_run() {
    let test = TestProject::new();
    let owner = ArtifactOwner::Run(new_run(&test.user).await);
    let (deep, long) = ("d/".repeat(65), format!("{}/", "n".repeat(200)).repeat(11));
    for path in ["../points/x", "a/../../x", "/etc/passwd", "..\\x", "a\0", &deep, &long] {
        assert_invalid(put(&test.user, &owner, path, b"x").await, "Invalid artifact path");
        assert_invalid(test.user.list_artifacts(&owner, path).await, "Invalid artifact path");
        assert_invalid(test.user.delete_artifact(&owner, path).await, "Invalid artifact path");
    }
    assert_invalid(put(&test.user, &owner, "./", b"x").await, "no file name");
    let stranger = ArtifactOwner::Run("..".to_owned());
    assert!(matches!(put(&test.user, &stranger, "x", b"x").await, Err(TrackingError::NotFound(_))));
}

#[tokio::test]
async fn large_upload_survives_collection_and_has_the_digest_of_a_cli_upload() {
    let test = TestProject::new();
    let model = test.user.create_model(NewLoggedModel::default()).await.expect("a model");
    let (owner, data) = (ArtifactOwner::Model(model.id.clone()), noise((8 << 20) + 70_000));
    let mut upload = test.user.upload_artifact(&owner, "model/weights").await.expect("begun");
    for part in data.chunks(1 << 20) {
        upload.write(part).await.expect("written");
    }
    test.collect().await;
    assert!(names(&test.user, &owner, "").await.is_empty());
    upload.finish().await.expect("committed");
    test.collect().await;

    let parts: Vec<_> =
        split_into_chunks(data.clone().into()).iter().map(Chunk::reference).collect();
    let mut expected = TreeBuilder::new();
    expected.add_file(&RelPath::parse("weights").expect("a path"), false, &parts).expect("a file");
    let root = expected.finish().expect("a tree").root;
    assert_eq!(test.user.artifact_root(&owner, "model").await, Ok(Some(root)));
    assert!(get(&test.successor(), &ArtifactOwner::Tree(root), "weights").await == data);
    assert_invalid(
        put(&test.user, &ArtifactOwner::Tree(root), "x", b"x").await,
        "cannot be changed",
    );
}

#[tokio::test]
async fn abandoned_upload_leaves_only_garbage_and_frees_its_slot() {
    let test = TestProject::new();
    let owner = ArtifactOwner::Run(new_run(&test.user).await);
    let mut uploads = Vec::new();
    for _ in 0..limits::UPLOADS_MAX {
        uploads.push(test.user.upload_artifact(&owner, "big").await.expect("begun"));
    }
    uploads[0].write(&noise(5 << 20)).await.expect("written");
    assert!(matches!(put(&test.user, &owner, "x", b"x").await, Err(TrackingError::Busy(_))));
    drop(uploads);
    put(&test.user, &owner, "x", b"x").await.expect("stored");
    test.collect().await;
    assert!(test.stored_bytes() < 5_000, "{} bytes", test.stored_bytes());
}
