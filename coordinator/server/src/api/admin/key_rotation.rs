//! Rotates the cluster's encryption key (the "sealing key").
//!
//! The new key is stored in the state, encrypted with the previous key, so each coordinator gets it
//! as it catches up. Data encrypted with the previous key is then re-encrypted, either here or by
//! the next leader.

use runyard_controllers::reencrypt::reencrypt_next_batch;
use runyard_encryption::reencrypt_ca_bundle;
use runyard_proto::v1::RotateSealingKeyResponse;
use runyard_requests::auth::authentication::Principal;
use runyard_requests::grpc_status::{internal, proposal_status};
use runyard_requests::proposals::propose_idempotent;
use runyard_state::entity::Ciphertext;
use runyard_state::{Command, SetEncryptionKey};
use tonic::Status;

use crate::context::ServerContext;

pub(crate) async fn rotate(
    ctx: &ServerContext,
    principal: Principal,
) -> Result<RotateSealingKeyResponse, Status> {
    let view = ctx.replicated.linearizable_view().await.map_err(proposal_status)?;
    let cluster = &ctx.identity;
    let old_key =
        cluster.encryption_key_for_state(&view.state).map_err(|error| internal(&error))?;
    let (new_key, encrypted_new_key) =
        old_key.rotate(&cluster.cluster_id).map_err(|error| internal(&error))?;
    let ca_bundle = view.state.authorities.as_deref();
    let authorities = ca_bundle
        .map(|ca_bundle| reencrypt_ca_bundle(ca_bundle, &cluster.cluster_id, &old_key, &new_key))
        .transpose()?;

    let command = SetEncryptionKey {
        number: view.state.encryption_key_number() + 1,
        wrapped_key: Ciphertext(encrypted_new_key),
        authorities,
        principal: principal.name,
    };
    propose_idempotent(
        &ctx.replicated,
        principal.idempotency_key,
        Command::SetSealingKey(Box::new(command)),
    )
    .await?;

    // Re-encrypt everything before responding: the client takes a backup next, and the old key must
    // not decrypt any of it.
    while reencrypt_next_batch(&ctx.controller_context()).await? {}

    // Read the key from the state, so that a retry returns the same key as the first response. This
    // also persists the key on this coordinator's disk.
    let key = cluster
        .encryption_key_for_state(&ctx.replicated.local_view().state)
        .map_err(|error| internal(&error))?;
    Ok(RotateSealingKeyResponse { key: key.id() })
}

#[cfg(test)]
mod tests {
    use futures::StreamExt as _;
    use runyard_controllers::reencrypt::{BATCH_SIZE, pass};
    use runyard_encryption::{EncryptionKey, decrypt_secret};
    use runyard_leader::requeue::Requeue;
    use runyard_proto::v1::fleet_server::Fleet as _;
    use runyard_proto::v1::{BackupRequest, RotateSealingKeyRequest, SetSecretRequest};
    use runyard_state::SetCaBundle;
    use runyard_state::entity::CaBundle;

    use super::*;
    use crate::api::fleet::FleetService;
    use crate::testing::TestServer;

    async fn stage() -> (TestServer, FleetService) {
        let stage = TestServer::new().await;
        let service = FleetService::new(stage.ctx.clone());
        (stage, service)
    }

    async fn set(stage: &TestServer, service: &FleetService, name: &str, value: &str) {
        let value = value.as_bytes().to_vec().into();
        let request = SetSecretRequest { name: name.into(), value, ..Default::default() };
        service.set_secret(stage.request(request)).await.expect("set");
    }

    /// Decrypts every secret with `key`, returning `None` for those that it cannot decrypt.
    fn opened(stage: &TestServer, key: &EncryptionKey) -> Vec<Option<String>> {
        let view = stage.ctx.replicated.local_view();
        let open = view.state.secrets.iter().map(|((project, name), secret)| {
            let value = decrypt_secret(key, project, name, &secret.ciphertext)?;
            String::from_utf8(value).ok()
        });
        open.collect()
    }

    #[tokio::test]
    async fn old_key_cannot_decrypt_backup_taken_after_rotation() {
        let (stage, service) = stage().await;
        let group = &stage.ctx.identity;
        let key = || {
            group
                .encryption_key_for_state(&stage.ctx.replicated.local_view().state)
                .expect("it has it")
        };
        // More secrets than one re-encryption batch holds.
        let count = BATCH_SIZE + 3;
        for number in 0..count {
            set(&stage, &service, &format!("K{number}"), &format!("the value {number}")).await;
        }
        let shown = group
            .encrypt_ca(&stage.ctx.replicated.local_view().state, &group.authorities().current);
        let shown = shown.expect("sealed");
        let authorities = CaBundle { revision: 1, active: shown, next: None, previous: None };
        let command =
            SetCaBundle { authorities, encryption_key_number: 0, principal: "ada".into() };
        stage.propose(Command::SetAuthorities(Box::new(command))).await;
        let old = key();
        let values = opened(&stage, &old);
        assert!(values.len() == count && values.iter().all(Option::is_some), "{values:?}");

        let rotate = || service.rotate_sealing_key(stage.request(RotateSealingKeyRequest {}));
        let answer = rotate().await.expect("it has another one").into_inner();
        let new = key();
        assert!(answer.key == new.id() && answer.key != old.id());
        assert_eq!(opened(&stage, &new), values);
        assert!(opened(&stage, &old).iter().all(Option::is_none));
        let state = stage.ctx.replicated.local_view().state.clone();
        let ca_bundle = state.authorities.as_deref().expect("they are there");
        assert_eq!(old.decrypt(&group.cluster_id, &ca_bundle.active.key.0), None);
        let held = group.ca_set_for_state(&state).expect("they open");
        assert_eq!(held.current.pin(), group.authorities().current.pin());

        // The wrapped new key, which the old key decrypts, is in the state but not in backups.
        let handed_on =
            &state.encryption_keys.as_ref().expect("there is another").wrapped_keys[0].0;
        let parts = service.backup(stage.request(BackupRequest {})).await.expect("it is given");
        let parts: Vec<_> = parts.into_inner().collect().await;
        let bytes: Vec<u8> =
            parts.into_iter().flat_map(|part| part.expect("a part").data).collect();
        let has = |wanted: &[u8]| bytes.windows(wanted.len()).any(|part| part == wanted);
        assert!(has(&ca_bundle.active.key.0) && !has(handed_on));
        assert!(has(new.id().as_bytes()), "it says which key opens it");

        // The key can be rotated again.
        set(&stage, &service, "K0", "another value").await;
        rotate().await.expect("another one");
        assert!(opened(&stage, &new).iter().all(Option::is_none));
        assert_eq!(opened(&stage, &key())[0].as_deref(), Some("another value"));
    }

    #[tokio::test]
    async fn secret_set_during_key_rotation_is_encrypted_with_new_key() {
        let (stage, service) = stage().await;
        let group = &stage.ctx.identity;
        for number in 1..=8 {
            let old = group
                .encryption_key_for_state(&stage.ctx.replicated.local_view().state)
                .expect("it has it");
            let (_, handed_on) = old.rotate(&group.cluster_id).expect("made");
            let (handed_on, principal) = (Ciphertext(handed_on), "ada".to_owned());
            let command =
                SetEncryptionKey { number, wrapped_key: handed_on, authorities: None, principal };
            // The rotation is in flight while the secret is being encrypted.
            let replaced = stage.propose(Command::SetSealingKey(Box::new(command)));
            tokio::join!(replaced, set(&stage, &service, "KEY", "hunter22"));
            assert_eq!(stage.ctx.replicated.local_view().state.secrets_with_old_key().count(), 0);
        }
    }

    #[tokio::test]
    async fn new_leader_finishes_interrupted_reencryption() {
        let (stage, service) = stage().await;
        set(&stage, &service, "KEY", "hunter22").await;
        assert_eq!(pass(stage.ctx.controller_context()).await.expect("a pass"), Requeue::OnChange);
        let old = stage
            .ctx
            .identity
            .encryption_key_for_state(&stage.ctx.replicated.local_view().state)
            .expect("it has it");
        let (new, handed_on) = old.rotate(&stage.ctx.identity.cluster_id).expect("made");
        let (handed_on, principal) = (Ciphertext(handed_on), "ada".to_owned());
        let command =
            SetEncryptionKey { number: 1, wrapped_key: handed_on, authorities: None, principal };
        stage.propose(Command::SetSealingKey(Box::new(command))).await;
        assert_eq!(opened(&stage, &old), [Some("hunter22".to_owned())]);
        assert_eq!(pass(stage.ctx.controller_context()).await.expect("a pass"), Requeue::OnChange);
        assert_eq!(opened(&stage, &old), [None]);
        assert_eq!(opened(&stage, &new), [Some("hunter22".to_owned())]);
    }
}
