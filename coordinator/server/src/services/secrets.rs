//! Secrets of projects: set, listed by name, removed. No call of a user answers with a value.

use runyard_pipeline::{Pipeline, SecretName, missing_secrets};
use runyard_proto::v1::{
    ListSecretsRequest, ListSecretsResponse, RemoveSecretRequest, SecretInfo, SetSecretRequest,
};
use runyard_state::entity::Secret;
use runyard_state::{Command, RemoveSecret, SetSecret, State};
use runyard_types::ProjectName;
use tonic::Status;

use super::change::change;
use super::names;
use super::vault::{self, Nonce};
use crate::access::Principal;
use crate::backup::SealingKey;
use crate::core::Core;
use crate::errors::{chain, status};

/// A shorter one would be found in logs where it is not meant, and is soon guessed.
const BYTES_MIN: usize = 8;
/// What one variable of a process can hold is twice this.
const BYTES_MAX: usize = 64 << 10;

fn name(text: &str) -> Result<SecretName, Status> {
    SecretName::new(text).map_err(|error| Status::invalid_argument(error.to_string()))
}

/// Whether a stage can be given the value, and its log be kept free of it.
fn check(value: &[u8]) -> Result<(), Status> {
    let refuse = |why: String| Err(Status::invalid_argument(why));
    let text = std::str::from_utf8(value).unwrap_or("\0");
    if text.contains('\0') {
        return refuse("a secret is text, without NUL: a variable can hold nothing else; encode it, such as by base64".to_owned());
    }
    // The white space around it is not looked for in logs.
    let bytes = text.trim_ascii().len();
    if bytes < BYTES_MIN {
        return refuse(format!(
            "the secret has {bytes} bytes, under {BYTES_MIN}: so short a text can't be masked in logs, and is soon guessed"
        ));
    }
    if value.len() > BYTES_MAX {
        return refuse(format!(
            "the secret has {} bytes, over the limit of {BYTES_MAX}",
            value.len()
        ));
    }
    Ok(())
}

fn shown(name: &SecretName, secret: &Secret) -> SecretInfo {
    SecretInfo {
        name: name.to_string(),
        set_by: secret.set_by.clone(),
        set_ms: secret.set_at.0,
        revision: secret.revision,
    }
}

pub(super) async fn list(
    core: &Core,
    request: &ListSecretsRequest,
) -> Result<ListSecretsResponse, Status> {
    let project = names::project(&request.project)?;
    let view = core.truth.read().await.map_err(status)?;
    let own = view.state.secrets.iter().filter(|((other, _), _)| *other == project);
    let items = own.map(|((_, name), secret)| shown(name, secret)).collect();
    Ok(ListSecretsResponse { index: view.index, items })
}

pub(super) async fn set(
    core: &Core,
    principal: Principal,
    request: SetSecretRequest,
) -> Result<SecretInfo, Status> {
    let place = (names::project(&request.project)?, name(&request.name)?);
    loop {
        let view = core.truth.view();
        let key = core.group.sealing_key_of(&view.state);
        let key = key.map_err(|error| Status::internal(chain(&error)))?;
        let nonce = vault::nonce().map_err(|error| Status::internal(error.to_string()))?;
        let by = principal.name.clone();
        let command = set_secret(&view.state, &key, nonce, place.clone(), &request.value, by)?;
        let key = command.key;
        let made = change(core, principal.key, Command::SetSecret(command)).await;
        // Else another sealing key came while it was on its way, and it is sealed with that one.
        if made.is_ok() || core.truth.view().state.sealing_key() == key {
            made?;
            break;
        }
    }
    let view = core.truth.view();
    let secret = view.state.secrets.get(&place);
    secret
        .map(|secret| shown(&place.1, secret))
        .ok_or_else(|| Status::not_found(format!("the secret {} is gone again", place.1)))
}

/// The command that gives a secret this value, sealed with the `key` that the state goes by.
///
/// # Errors
/// No stage could be given such a value.
pub fn set_secret(
    state: &State,
    key: &SealingKey,
    nonce: Nonce,
    (project, name): (ProjectName, SecretName),
    value: &[u8],
    principal: String,
) -> Result<SetSecret, Status> {
    check(value)?;
    let sealed = vault::seal_by(nonce, key, &project, &name, value);
    let sealed = sealed.map_err(|error| Status::internal(error.to_string()))?;
    Ok(SetSecret { project, name, sealed, key: state.sealing_key(), principal })
}

pub(super) async fn remove(
    core: &Core,
    principal: Principal,
    request: RemoveSecretRequest,
) -> Result<(), Status> {
    let (project, name) = (names::project(&request.project)?, name(&request.name)?);
    let command = RemoveSecret { project, name, principal: principal.name };
    change(core, principal.key, Command::RemoveSecret(command)).await.map(drop)
}

/// What is wrong with a pipeline whose stages are to be given secrets that the project does not have.
pub(super) fn check_known(
    state: &State,
    project: &ProjectName,
    pipeline: &Pipeline,
    (file, text): (&str, &str),
) -> Result<(), Status> {
    let given = pipeline.stages.iter().flat_map(|stage| &stage.secrets);
    let missing =
        given.filter(|name| !state.secrets.contains_key(&(project.clone(), (*name).clone())));
    let missing = missing.cloned().collect();
    let found = missing_secrets(file, text, &missing);
    if found.is_empty() {
        return Ok(());
    }
    let found: Vec<String> = found.iter().map(|one| one.render(text)).collect();
    Err(Status::invalid_argument(found.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a26_what_can_not_be_masked_or_passed_is_refused_and_not_repeated() {
        for value in ["hunter22", "two\nlines", "ü234567", " hunter22\n"] {
            check(value.as_bytes()).expect(value);
        }
        check(&vec![b'x'; BYTES_MAX]).expect("as much as may be");
        let long = vec![b'x'; BYTES_MAX + 1];
        for value in
            [b"1".as_slice(), b"", b"hunter2", b"   1234\n\n\n\n", b"hun\0ter22", &[0xff; 9], &long]
        {
            let refused = check(value).expect_err("refused");
            assert!(!refused.message().contains("hun"), "{refused:?}");
        }
    }
}
