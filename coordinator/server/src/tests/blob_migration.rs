//! Tests a move of the blobs that fails while the coordinator restarts.

use std::net::SocketAddr;

use runyard_blobs::BlobStore;
use runyard_blobs::store::{BlobLocation, StoreFiles};
use runyard_cluster::blob_migration::migrate_with_progress;
use runyard_datadir::blob_dir::{record_location, recorded_location};
use runyard_datadir::directory::{load_identity_and_ca, local_blob_dir};
use runyard_datadir::init::init;
use runyard_datadir::shared_blob_dir::SharedDirSetup;
use runyard_types::ProjectName;
use tokio_util::sync::CancellationToken;

use crate::config::ServerConfig;
use crate::startup::{ShutdownReason, start};

#[tokio::test(flavor = "multi_thread")]
async fn f8_blob_migration_to_full_disk_keeps_blobs_and_reports_failure() {
    let dir = tempfile::tempdir().expect("a folder");
    let (home, shared) = (dir.path().join("home"), dir.path().join("shared"));
    init(&home).expect("a group");
    let local_store = BlobStore::open(local_blob_dir(&home)).expect("a store");
    local_store.put_blob(&ProjectName::default_project(), "from before").expect("written");
    drop(local_store);
    // Recreate the state just before the restart. The obstructing file simulates a full disk.
    let (identity, _) = load_identity_and_ca(&home).expect("it is there");
    let (group, target) = (&identity.cluster_id, StoreFiles::folder(&shared));
    let sharer = SharedDirSetup {
        data_dir: &home,
        cluster_id: group,
        is_sole_member: true,
        state_references_blobs: true,
        migration_number: 0,
    };
    sharer
        .claim_migration_target(&BlobLocation::Folder(local_blob_dir(&home)), &target)
        .expect("it is empty");
    record_location(&home, target.location()).expect("written");
    let in_the_way = shared.join("projects");
    fs_err::write(&in_the_way, "no folder").expect("written");

    let any: SocketAddr = "127.0.0.1:0".parse().expect("an address");
    let config = ServerConfig {
        dir: home.clone(),
        listen: any,
        hosts: vec!["127.0.0.1".into()],
        program: "/bin/false".into(),
        memory_bytes: None,
        blobs: None,
        peer_listen: any,
        node_timeouts: Default::default(),
        commit: "",
    };
    let started_at = start(config, CancellationToken::new()).await.expect("it serves");
    let ctx = started_at.ctx();
    assert!(!ctx.store.is_shared(), "it has them to itself");
    assert_eq!(recorded_location(&home).expect("read"), None, "nor does the next start try it");

    let to = shared.display().to_string();
    let error = migrate_with_progress(ctx.cluster_context(), to.clone())
        .await
        .expect_err("they are not there");
    let parts = ["failed to move the blobs", "they remain in place", &to];
    assert!(parts.iter().all(|part| error.message().contains(part)), "{error}");
    // Nothing is copied either if the local disk has no space to record the new directory.
    let temp_blob_dir = home.join("blobs.tmp");
    fs_err::create_dir(&temp_blob_dir).expect("made");
    let error = migrate_with_progress(ctx.cluster_context(), to.clone())
        .await
        .expect_err("nothing can be written");
    assert!(error.message().contains("blobs.new"), "{error}");
    // Once there is space, the migration resumes.
    fs_err::remove_dir(temp_blob_dir).expect("removed");
    fs_err::remove_file(in_the_way).expect("removed");
    migrate_with_progress(ctx.cluster_context(), to.clone()).await.expect("it begins");
    drop(ctx);
    assert_eq!(started_at.wait().await.expect("it stops"), ShutdownReason::RestartRequired);
    assert_eq!(recorded_location(&home).expect("read"), Some(BlobLocation::Folder(shared)));
}
