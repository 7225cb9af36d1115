//! The logins that the Hugging Face and AWS tools save in a user's files. Each is read as values for
//! variables that the environment lacks.

mod aws_profile;
mod ini;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use runyard_pipeline::RemoteSource;
use runyard_text::{InvalidText, decode_text};

use crate::error::{RemoteError, RemoteErrorKind};
use crate::notices::Notices;

const FILE_BYTES_MAX: u64 = 4 << 20;

pub(crate) type SavedVariables = BTreeMap<&'static str, String>;
type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The saved variables that identify the user, as opposed to the server.
pub(crate) const CREDENTIAL_VARIABLES: [&str; 4] =
    ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN", "HF_TOKEN"];

/// Reads the login for `source`, and no other. One that cannot be used is left out with a warning, so
/// that a public source stays readable.
pub(crate) fn saved_variables(
    source: &RemoteSource,
    environment: Environment<'_>,
    notices: &Notices,
) -> SavedVariables {
    let ignore = |error: RemoteError| {
        notices.show(&format!("warning: ignoring a saved login: {error}"));
        SavedVariables::new()
    };

    let saved = match source {
        RemoteSource::S3 { .. } => aws_profile::profile_variables(environment, &ignore),
        RemoteSource::HuggingFace { .. } => hub_login(environment),
        RemoteSource::Https { .. } => Ok(SavedVariables::new()),
    };
    saved.unwrap_or_else(ignore)
}

/// Names the login for `source`, for messages.
pub(crate) fn describe_login(source: &RemoteSource, environment: Environment<'_>) -> String {
    match source {
        RemoteSource::S3 { .. } => {
            format!("the AWS profile `{}`", aws_profile::profile_name(environment))
        }
        _ => "the saved Hugging Face token".to_owned(),
    }
}

fn hub_login(environment: Environment<'_>) -> Result<SavedVariables, RemoteError> {
    let is_true = |value: String| ["1", "on", "yes", "true"].contains(&&*value.to_lowercase());
    if environment("HF_TOKEN").is_some()
        || environment("HF_HUB_DISABLE_IMPLICIT_TOKEN").is_some_and(is_true)
    {
        return Ok(SavedVariables::new());
    }

    let token_file = hub_token_file(environment);
    let text = token_file.as_deref().map(read_text).transpose()?.unwrap_or_default();

    let token = Some(text.trim().to_owned()).filter(|token| !token.is_empty());
    Ok(token.map(|token| ("HF_TOKEN", token)).into_iter().collect())
}

/// Returns the file in which Hugging Face's tools save the login of a user with these variables.
pub fn hub_token_file(environment: &dyn Fn(&str) -> Option<String>) -> Option<PathBuf> {
    let path = |name: &str| path_in_variable(name, environment);
    path("HF_TOKEN_PATH")
        .or_else(|| Some(path("HF_HOME")?.join("token")))
        .or_else(|| Some(path("XDG_CACHE_HOME")?.join("huggingface/token")))
        .or_else(|| Some(path("HOME")?.join(".cache/huggingface/token")))
}

fn path_in_variable(name: &str, environment: Environment<'_>) -> Option<PathBuf> {
    let path = environment(name)?;
    match path.strip_prefix("~/") {
        Some(relative) => Some(Path::new(&environment("HOME")?).join(relative)),
        None => Some(path.into()),
    }
}

/// Reads a file of settings. A missing one counts as empty.
fn read_text(path: &Path) -> Result<String, RemoteError> {
    let mut bytes = Vec::new();
    let file = std::fs::File::open(path);
    match file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            return Err(RemoteError::disk("read", path, &error));
        }
        _ => {}
    }

    let invalid = |fault: &str, remedy| {
        RemoteError::new(RemoteErrorKind::Invalid, format!("{} {fault}", path.display()), remedy)
    };
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(invalid("is larger than 4 MiB", "check that it is the right file"));
    }
    // A comment may be in another encoding.
    let text = decode_text(&bytes).unwrap_or_else(InvalidText::into_lossy);
    if text.contains('\0') {
        return Err(invalid("is not UTF-8 text", "save it as UTF-8"));
    }
    Ok(text)
}
