//! Tests of saving a backup from a running coordinator, and of verifying and restoring it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures::StreamExt as _;
use runyard_backup::{BackupError, RestoreCa, inspect, prepare_recovery, restore, verify};
use runyard_consensus::{ClusterId, OsDisk, PeerId, RaftConfig, salvage};
use runyard_datadir::error::InitError;
use runyard_datadir::{directory, init};
use runyard_encryption::{EncryptionKey, decrypt_secret};
use runyard_proto::v1::fleet_server::Fleet as _;
use runyard_proto::v1::{BackupRequest, SetSecretRequest};
use runyard_replication::{PublishedState, RaftStateMachine};
use runyard_state::entity::{CaBundle, Ciphertext};
use runyard_state::{Command, SetCaBundle, SetEncryptionKey, State};
use runyard_types::ProjectName;

use crate::api::fleet::FleetService;
use crate::testing::TestServer;

#[tokio::test]
async fn concurrent_unread_backup_streams_are_limited() {
    let stage = TestServer::new().await;
    let service = FleetService::new(stage.ctx.clone());
    let mut open = Vec::new();
    let refused = loop {
        match service.backup(stage.request(BackupRequest {})).await {
            Ok(answer) => open.push(answer.into_inner()),
            Err(status) => break status,
        }
        assert!(open.len() < 100, "there is a limit");
    };
    assert_eq!(refused.code(), tonic::Code::ResourceExhausted, "{refused}");
}

async fn save_to(stage: &TestServer, path: &Path) {
    let service = FleetService::new(stage.ctx.clone());
    let answer = service.backup(stage.request(BackupRequest {})).await.expect("it is given");
    let parts: Vec<_> = answer.into_inner().collect().await;
    let bytes: Vec<u8> = parts.into_iter().flat_map(|part| part.expect("a part").data).collect();
    fs_err::write(path, bytes).expect("written");
}

fn sealing_key(stage: &TestServer) -> String {
    let state = Arc::clone(&stage.ctx.replicated.local_view().state);
    stage.ctx.identity.encryption_key_for_state(&state).expect("it has it").expose()
}

fn key_file(stage: &TestServer, path: PathBuf) -> PathBuf {
    let text = format!("{}\n", sealing_key(stage));
    runyard_transport::write_secret(&path, &text).expect("written");
    path
}

/// Returns the state and generation that a data directory's log starts from.
fn state_in(dir: &Path) -> (State, u64) {
    let (identity, _) = directory::load_identity_and_ca(dir).expect("a group");
    let group = ClusterId(directory::cluster_id_number(&identity.cluster_id));
    let settings = RaftConfig::new(directory::raft_dir(dir), group, PeerId(identity.peer));
    let machine = RaftStateMachine::new(PublishedState::new());
    let mut found = salvage(settings, Arc::new(OsDisk), machine).expect("it is whole");
    (found.machine.state_mut().clone(), found.identity.generation)
}

#[tokio::test]
async fn a44_restore_requires_cluster_key_and_is_all_or_nothing() {
    let stage = TestServer::new().await;
    let root = tempfile::tempdir().expect("a folder");
    let at = |name: &str| root.path().join(name);
    let file = at("backup");
    save_to(&stage, &file).await;
    let key = key_file(&stage, at("key"));
    let bytes = fs_err::read(&file).expect("read");
    let authorities = stage.ctx.identity.authorities();
    let secret = authorities.current.key_der();
    let (hidden, sealing) = (hex::encode(secret), sealing_key(&stage));
    for plain in [secret, hidden.as_bytes(), sealing.as_bytes()] {
        assert!(!bytes.windows(plain.len()).any(|part| part == plain), "a key is in the file");
    }

    let summary = inspect(&file).expect("a backup");
    let view = stage.ctx.replicated.local_view();
    assert_eq!((summary.log_index, summary.generation, summary.staleness_ms), (view.index, 1, 0));
    assert!(!verify(&file, None, None).expect("whole").is_authenticated);
    assert!(verify(&file, Some(&key), None).expect("whole").is_authenticated);
    let store = stage.ctx.store.dir().to_owned();
    stage.ctx.store.put_blob(&ProjectName::default_project(), "kept").expect("written");
    let found = verify(&file, None, Some(&store)).expect("whole").blobs.expect("looked for");
    assert_eq!(found.missing, 0, "a store in use can be looked into");

    let other = TestServer::new().await;
    let wrong = key_file(&other, at("wrong"));
    let dir = at("server");
    let refused = restore(&file, &dir, RestoreCa::Original(&wrong)).expect_err("another key");
    assert!(matches!(refused, BackupError::WrongKey { .. }), "{refused}");
    assert!(!dir.exists(), "nothing is half done");

    let before = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let before = before.expect("a clock").as_micros() as u64;
    let restored = restore(&file, &dir, RestoreCa::Original(&key)).expect("restored");
    assert!(restored.generation >= before);
    assert_eq!(
        restored.init.ca_pin,
        stage.ctx.identity.authorities().current.pin().to_string(),
        "who trusted it does"
    );
    let (state, generation) = state_in(&dir);
    assert_eq!(generation, restored.generation);
    assert!(state.tokens.keys().eq(view.state.tokens.keys()) && !state.tokens.is_empty());
    let again = restore(&file, &dir, RestoreCa::Original(&key)).expect_err("it has a group");
    assert!(matches!(again, BackupError::Init(InitError::Exists { .. })), "{again}");
    let alone = prepare_recovery(&dir).expect_err("it has no others");
    assert!(matches!(alone, BackupError::SoleMember { .. }), "{alone}");
    // Restoring the same backup again yields a new generation.
    let second = restore(&file, &at("second"), RestoreCa::Original(&key)).expect("restored");
    assert!(second.generation > restored.generation);

    let sealing = |dir: &Path| fs_err::read_to_string(dir.join("sealing.key")).expect("a key");
    for (name, from) in [("new", None), ("kept", Some(key.as_path()))] {
        let authority = RestoreCa::New { key: from, external: None };
        let new = restore(&file, &at(name), authority).expect("restored");
        assert_ne!(new.init.ca_pin, restored.init.ca_pin);
        // The encryption key, and with it the project secrets, survives only if it is supplied.
        assert_eq!(sealing(&at(name)) == sealing(&dir), from.is_some(), "{name}");
    }
    let authority = RestoreCa::New { key: Some(&wrong), external: None };
    assert!(matches!(restore(&file, &at("odd"), authority), Err(BackupError::WrongKey { .. })));
}

#[tokio::test]
async fn restored_backup_needs_only_the_newest_encryption_key() {
    let stage = TestServer::new().await;
    let root = tempfile::tempdir().expect("a folder");
    let at = |name: &str| root.path().join(name);
    let (group, principal) = (&stage.ctx.identity, || "ada".to_owned());
    let (name, value) = ("KEY".to_owned(), b"hunter22".to_vec().into());
    let request = SetSecretRequest { name, value, ..Default::default() };
    let service = FleetService::new(stage.ctx.clone());
    service.set_secret(stage.request(request)).await.expect("set");
    let state = Arc::clone(&stage.ctx.replicated.local_view().state);
    let shown = group.encrypt_ca(&state, &group.authorities().current).expect("sealed");
    let authorities = CaBundle { revision: 1, active: shown, next: None, previous: None };
    let command = SetCaBundle {
        authorities: authorities.clone(),
        encryption_key_number: 0,
        principal: principal(),
    };
    stage.propose(Command::SetAuthorities(Box::new(command))).await;
    save_to(&stage, &at("before")).await;
    // The key has been rotated, but nothing has been re-encrypted yet.
    let old = group.encryption_key_for_state(&state).expect("it has it");
    let (new, handed_on) = old.rotate(&group.cluster_id).expect("made");
    let (handed_on, authorities) = (Ciphertext(handed_on), Some(authorities));
    let command =
        SetEncryptionKey { number: 1, wrapped_key: handed_on, authorities, principal: principal() };
    stage.propose(Command::SetSealingKey(Box::new(command))).await;
    save_to(&stage, &at("between")).await;

    let (both, newest, new) = (key_file(&stage, at("both")), at("newest"), new.without_previous());
    runyard_transport::write_secret(&newest, &new.expose()).expect("written");
    for (file, key) in [("before", both), ("between", newest)] {
        let dir = at(&format!("server-{file}"));
        restore(&at(file), &dir, RestoreCa::Original(&key)).expect("restored");
        let (state, _) = state_in(&dir);
        let ((project, name), secret) = state.secrets.first().expect("it came back");
        let value = decrypt_secret(&new, project, name, &secret.ciphertext);
        assert_eq!(value.as_deref(), Some(b"hunter22".as_slice()), "{file}");
        let authorities = state.authorities.as_ref().expect("they came back");
        assert!(new.decrypt(&group.cluster_id, &authorities.active.key.0).is_some(), "{file}");
    }
}

#[tokio::test]
async fn interrupted_restore_can_be_rerun_and_other_users_directory_is_rejected() {
    let stage = TestServer::new().await;
    let root = tempfile::tempdir().expect("a folder");
    let (file, dir) = (root.path().join("backup"), root.path().join("server"));
    save_to(&stage, &file).await;
    let key = key_file(&stage, root.path().join("key"));
    let first = restore(&file, &dir, RestoreCa::Original(&key)).expect("restored");
    // Simulate an interruption before the last write: the Raft log exists, but the identity file
    // does not.
    fs_err::remove_file(dir.join("group.json")).expect("removed");
    let again = restore(&file, &dir, RestoreCa::Original(&key)).expect("it can be repeated");
    assert!(again.generation > first.generation);
    assert_eq!(state_in(&dir).1, again.generation);

    if !nix::unistd::Uid::effective().is_root() {
        runyard_testkit::skip("only root can make files that are another user's");
        return;
    }
    let other = root.path().join("other");
    fs_err::create_dir(&other).expect("made");
    for path in [&dir, &dir.join("group.json"), &other] {
        std::os::unix::fs::chown(path, Some(65_534), None).expect("root may");
    }
    let restored = restore(&file, &other, RestoreCa::Original(&key)).expect_err("nobody's");
    let recovered = prepare_recovery(&dir).expect_err("nobody's");
    for refused in [restored, recovered] {
        assert!(matches!(refused, BackupError::WrongUser { .. }), "{refused}");
    }
    assert_eq!(fs_err::read_dir(&other).expect("a folder").count(), 0, "nothing was made");
}

#[tokio::test]
async fn legacy_data_directory_derives_encryption_key_from_cluster_ca() {
    let root = tempfile::tempdir().expect("a folder");
    let made = init::init(root.path()).expect("a group");
    let (_, ca) = directory::load_identity_and_ca(root.path()).expect("it loads");
    let own = directory::load_encryption_key(root.path(), &ca).expect("it has one");
    assert_ne!(own, EncryptionKey::derive_legacy_key(ca.key_der()), "a new group's is random");
    fs_err::remove_file(&made.sealing_key_file).expect("removed");
    let older = directory::load_encryption_key(root.path(), &ca).expect("it gets one");
    assert_eq!(older, EncryptionKey::derive_legacy_key(ca.key_der()));
    assert_eq!(directory::load_encryption_key(root.path(), &ca).expect("and keeps it"), older);
    runyard_transport::write_secret(&made.sealing_key_file, "nothing").expect("written");
    let damaged = directory::load_encryption_key(root.path(), &ca).expect_err("it is none");
    assert!(matches!(damaged, InitError::Damaged { .. }), "{damaged}");
}
