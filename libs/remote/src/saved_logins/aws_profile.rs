//! Reads a profile of the AWS tools: its keys, region and endpoint.

use std::collections::BTreeMap;

use runyard_s3::METADATA_SERVICE_VAR;

use super::ini::{IniSection, parse_ini};
use super::{Environment, SavedVariables, path_in_variable, read_text};
use crate::error::{RemoteError, RemoteErrorKind};

const DEFAULT_PROFILE: &str = "default";
/// The settings of profiles whose keys come from another program or service.
const UNSUPPORTED_SETTINGS: [&str; 6] = [
    "role_arn",
    "sso_session",
    "sso_start_url",
    "login_session",
    "web_identity_token_file",
    "credential_process",
];

pub(super) fn profile_name(environment: Environment<'_>) -> String {
    environment("AWS_PROFILE").unwrap_or_else(|| DEFAULT_PROFILE.to_owned())
}

/// Reads the user's profile. As in the AWS tools, credentials in the environment replace its keys.
/// Keys that cannot be used are replaced with what `on_bad_keys` returns, and its settings still apply.
pub(super) fn profile_variables(
    environment: Environment<'_>,
    on_bad_keys: &dyn Fn(RemoteError) -> SavedVariables,
) -> Result<SavedVariables, RemoteError> {
    // The environment may be meant for another server than a profile that it does not name.
    let is_named = environment("AWS_PROFILE").is_some();
    if !is_named && has_credentials(environment) {
        return Ok(SavedVariables::new());
    }

    let name = &*profile_name(environment);
    let config = read_sections("AWS_CONFIG_FILE", ".aws/config", environment)?;
    let credentials =
        read_sections("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials", environment)?;

    // Of two values of a setting, the later one counts.
    let sections = [
        config.get(name).filter(|_| name == DEFAULT_PROFILE),
        config.get(&format!("profile {name}")),
        credentials.get(name),
    ];
    let sections: Vec<_> = sections.into_iter().flatten().collect();
    if sections.is_empty() && name != DEFAULT_PROFILE {
        return Err(invalid(
            name,
            "does not exist",
            "check AWS_PROFILE; a profile is `[NAME]` in ~/.aws/credentials, or `[profile NAME]` in \
             ~/.aws/config",
        ));
    }
    let setting = |key: &str| sections.iter().rev().find_map(|section| section.get(key));

    let services = setting("services").map(|services| {
        config.get(&format!("services {services}")).ok_or_else(|| {
            invalid(
                name,
                "names a `services` section that does not exist",
                "add it to ~/.aws/config",
            )
        })
    });
    let s3_endpoint = services.transpose()?.and_then(|services| services.get("s3.endpoint_url"));
    let endpoint = s3_endpoint.or(setting("endpoint_url")).or(setting("s3.endpoint_url"));
    let given_endpoint =
        environment("AWS_ENDPOINT_URL_S3").or_else(|| environment("AWS_ENDPOINT_URL"));
    let is_other_server = endpoint
        .zip(given_endpoint)
        .is_some_and(|(own, given)| own.trim_end_matches('/') != given.trim_end_matches('/'));
    if !is_named && is_other_server {
        return Ok(SavedVariables::new());
    }

    let addressing = setting("s3.addressing_style").filter(|style| *style != "auto");
    // Of the variables for a setting, these have the lowest precedence.
    let mut variables = set_variables([
        ("AWS_DEFAULT_REGION", setting("region")),
        ("AWS_ENDPOINT_URL", endpoint),
        ("AWS_CA_BUNDLE", setting("ca_bundle")),
        ("RUNYARD_S3_ADDRESSING", addressing),
    ]);
    if !has_credentials(environment) {
        variables.extend(key_variables(name, &sections).unwrap_or_else(on_bad_keys));
    }
    Ok(variables)
}

/// Reads the access key of the profile `name`, which consists of `sections`.
fn key_variables(name: &str, sections: &[&IniSection]) -> Result<SavedVariables, RemoteError> {
    let is_set = |key: &&str| sections.iter().any(|section| section.contains_key(*key));
    if let Some(key) = UNSUPPORTED_SETTINGS.into_iter().find(is_set) {
        return Err(invalid(
            name,
            &format!("uses `{key}`, and only profiles with access keys are supported"),
            "put its keys into the environment with `eval \"$(aws configure export-credentials \
             --format env)\"`",
        ));
    }

    // The parts of a key come from one section.
    let keys = sections.iter().rev().find(|section| {
        section.contains_key("aws_access_key_id") || section.contains_key("aws_secret_access_key")
    });
    let part = |key: &str| keys.and_then(|section| section.get(key));
    let (key_id, secret) = (part("aws_access_key_id"), part("aws_secret_access_key"));
    if key_id.is_some() != secret.is_some() {
        let remedy = "give it both `aws_access_key_id` and `aws_secret_access_key`";
        return Err(invalid(name, "has only half of an access key", remedy));
    }
    Ok(set_variables([
        ("AWS_ACCESS_KEY_ID", key_id),
        ("AWS_SECRET_ACCESS_KEY", secret),
        ("AWS_SESSION_TOKEN", part("aws_session_token")),
    ]))
}

fn set_variables<'a>(
    variables: impl IntoIterator<Item = (&'static str, Option<&'a String>)>,
) -> SavedVariables {
    variables.into_iter().filter_map(|(name, value)| Some((name, value?.clone()))).collect()
}

fn invalid(profile: &str, fault: &str, remedy: &str) -> RemoteError {
    let cause = format!("the AWS profile `{profile}` {fault}");
    RemoteError::new(RemoteErrorKind::Invalid, cause, remedy)
}

fn has_credentials(environment: Environment<'_>) -> bool {
    let names = [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
        "AWS_WEB_IDENTITY_TOKEN_FILE",
    ];
    names.into_iter().any(|name| environment(name).is_some())
        || matches!(environment(METADATA_SERVICE_VAR).as_deref(), Some("1" | "true"))
}

/// Reads the file that `variable` names, or else the one at `path_in_home`.
fn read_sections(
    variable: &str,
    path_in_home: &str,
    environment: Environment<'_>,
) -> Result<BTreeMap<String, IniSection>, RemoteError> {
    let path = path_in_variable(variable, environment)
        .or_else(|| Some(path_in_variable("HOME", environment)?.join(path_in_home)));
    let Some(path) = path else { return Ok(BTreeMap::new()) };

    // The line may hold a key, so the error does not quote it.
    parse_ini(&read_text(&path)?).map_err(|line| {
        RemoteError::new(
            RemoteErrorKind::Invalid,
            format!("line {line} of {} is invalid", path.display()),
            "write `[PROFILE]`, and below it `NAME = VALUE`",
        )
    })
}
