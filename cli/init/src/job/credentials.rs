//! Replaces the credentials in a command by secrets, so that they are not written into the file.

use runyard_pipeline::{SecretName, variable_suffix};

use super::arguments::NamedValue;
use super::{Job, parse};
use crate::shell::Edits;

/// The beginnings of well-known kinds of token.
const TOKEN_PREFIXES: &[&str] =
    &["hf_", "ghp_", "gho_", "ghs_", "github_pat_", "glpat-", "sk-", "xoxb-", "AKIA", "wandb_v1_"];
/// Words before `token` in the names of a tokenizer's settings.
const TOKENIZER_WORDS: &[&str] = &[
    "pad",
    "eos",
    "bos",
    "unk",
    "mask",
    "sep",
    "cls",
    "stop",
    "start",
    "end",
    "special",
    "image",
    "placeholder",
    "initializer",
    "per",
];

/// Returns `source` with a variable in place of each credential, and adds the secrets to `job`.
pub(super) fn replace(source: &str, job: &mut Job) -> Result<String, String> {
    let mut edits = Edits::default();
    for words in parse(source)? {
        for (index, word) in words.iter().enumerate() {
            let previous = words[..index].last().map_or("", |previous| previous.text.as_str());
            let named = NamedValue::at(&words, index).unwrap_or(NamedValue {
                flag: "",
                value: &word.text,
                word,
            });
            let is_reference = !word.is_literal && named.value.starts_with(['$', '`']);
            let is_login = previous == "login" && looks_random(named.value);
            if is_reference || !(is_login || is_credential(named.flag, named.value)) {
                continue;
            }

            edits.replace(word.span.clone(), named.with_variable(&add_secret(named.flag, job)));
        }
    }

    let source = edits.apply(source);
    if has_known_token(&source) {
        return Err("it has a token in a substitution, a redirection or a here-document: replace the token by a \
                    variable"
            .into());
    }
    Ok(source)
}

/// Adds a secret for the value of the option or variable `flag`, which may be empty, and returns its
/// name.
pub(super) fn add_secret(flag: &str, job: &mut Job) -> String {
    let name = variable_suffix(flag.trim_start_matches(['-', '+']));
    let name = if name.len() > 2 && SecretName::new(&name).is_ok() { &name } else { "SECRET" };
    let mut names =
        std::iter::once(name.to_owned()).chain((2..).map(|number| format!("{name}_{number}")));
    let secret = names.find(|name| !job.secrets.contains(name)).unwrap_or_default();

    let place =
        if flag.is_empty() { "an argument".into() } else { format!("the value of `{flag}`") };
    job.todos.push(format!(
        "{place} seems to hold a credential, so it is not in this file: store it with `runyard secrets set \
         {secret}`"
    ));
    job.secrets.push(secret.clone());
    secret
}

/// Returns whether the value of the option or variable `name` is a credential or contains one.
pub(super) fn is_credential(name: &str, value: &str) -> bool {
    // A URL's query, JSON, or the code of `bash -c` has names and values of its own.
    let pieces = value.split(|c: char| c.is_whitespace() || "=:&?,;\"'{}".contains(c));
    let pieces: Vec<&str> = pieces.filter(|piece| !piece.is_empty()).collect();
    let is_structured = value.contains(['=', '{']) || value.contains(" --");
    let has_inner_credential = pieces.windows(2).any(|pair| {
        (is_structured || looks_random(pair[1])) && is_credential_name(pair[0], pair[1])
    });
    let has_url_login = value.split("://").skip(1).any(|rest| {
        let login = rest.split('/').next().and_then(|host| host.rsplit_once('@'));
        login.is_some_and(|(login, _)| {
            !login.contains('$') && (login.contains(':') || looks_random(login))
        })
    });

    is_credential_name(name, value)
        || has_inner_credential
        || has_url_login
        || has_known_token(value)
}

fn is_credential_name(name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut parts = name.rsplit(['_', '-', '.']);
    let (last, before) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    if ["", "true", "false", "none", "0", "1"].contains(&value.to_ascii_lowercase().as_str()) {
        return false;
    }

    match last {
        "token" => !TOKENIZER_WORDS.contains(&before),
        "key" => matches!(before, "api" | "access" | "secret" | "private") || looks_random(value),
        "auth" | "pass" | "pwd" | "pat" | "bearer" | "sig" | "signature" => looks_random(value),
        _ => ["secret", "password", "passwd", "apikey", "authtoken", "accesstoken"]
            .iter()
            .any(|word| last.ends_with(word)),
    }
}

fn has_known_token(text: &str) -> bool {
    let mut pieces = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '-');
    pieces.any(|piece| {
        TOKEN_PREFIXES.iter().filter_map(|prefix| piece.strip_prefix(prefix)).any(looks_random)
    })
}

/// Returns whether `text` has 16 letters and digits in a row that are not all lower-case letters.
fn looks_random(text: &str) -> bool {
    let mut runs = text.split(|c: char| !c.is_ascii_alphanumeric());
    runs.any(|run| run.len() >= 16 && !run.bytes().all(|byte| byte.is_ascii_lowercase()))
}
