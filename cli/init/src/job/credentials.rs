//! Replaces the credentials in a command by secrets, so that they are not written into the file.

use runyard_pipeline::{CommandWord, SecretName, variable_suffix};
use runyard_text::shell_quote_if_needed;

use super::{Job, parse};
use crate::random_text::{long_runs, looks_random};
use crate::shell::{self, Edits};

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
/// Words before `pass` in the names of settings that are about a pass over the data.
const PASS_WORDS: &[&str] = &[
    "num", "n", "max", "min", "per", "first", "second", "last", "single", "multi", "one", "two",
    "forward", "backward", "low", "high", "band",
];

/// Returns `source` with a variable in place of each credential, and adds the secrets to `job`.
pub(crate) fn replace(source: &str, job: &mut Job) -> Result<String, String> {
    let mut edits = Edits::default();
    let commands = parse(source)?;
    for (position, words) in commands.iter().enumerate() {
        let feeds_login = commands.get(position + 1).is_some_and(|next| {
            let between = &source[words[words.len() - 1].span.end..next[0].span.start];
            let prints = matches!(words[0].text.as_str(), "echo" | "printf");
            prints && between.trim_matches([' ', '\\', '\n']) == "|" && has_word(next, "login")
        });

        for (index, word) in words.iter().enumerate() {
            let named = NamedValue::at(words, index).unwrap_or(NamedValue {
                flag: "",
                value: &word.text,
                word,
            });
            // A reference holds no credential, but the default of `${NAME:-default}` may.
            let (variable, value) = match word.is_literal || !named.value.starts_with(['$', '`']) {
                true => ("", named.value),
                false => variable_and_default(named.value).unwrap_or_default(),
            };

            let is_piped = feeds_login && index > 0 && index + 1 == words.len();
            let is_login = is_piped || is_login_argument(&words[..index], named.flag, value);
            let is_secret = is_credential(named.flag, value) || is_credential_name(variable, value);
            if is_secret || is_login && !value.is_empty() {
                let name = if named.flag.is_empty() { variable } else { named.flag };
                edits.replace(word.span.clone(), named.with_variable(&add_secret(name, job)));
            }
        }
    }

    let source = edits.apply(source);
    if has_known_token(&source) {
        return Err("it has a token in a substitution, a redirection or a here-document: replace the token by a \
                    variable"
            .into());
    }

    let mut heredocs = shell::parse(&source)?.heredocs.into_iter();
    if heredocs.any(|span| named_credentials(&source[span]).next().is_some()) {
        job.todos.push(
            "a here-document seems to hold a credential: before you commit this file, replace it by a variable \
             from `secrets:`"
                .into(),
        );
    }
    Ok(source)
}

/// An option with a value: `--name value`, `--name=value` or `name=value`.
struct NamedValue<'a> {
    /// The name as written, with any dashes.
    flag: &'a str,
    value: &'a str,
    /// The word that holds the value.
    word: &'a CommandWord,
}

impl<'a> NamedValue<'a> {
    /// Interprets `words[index]` as the word that holds a value.
    fn at(words: &'a [CommandWord], index: usize) -> Option<Self> {
        let word = &words[index];
        let is_key = |c: char| c.is_ascii_alphanumeric() || "_-./+@".contains(c);
        if let Some((flag, value)) = word.text.split_once('=')
            && !flag.is_empty()
            && flag.chars().all(is_key)
        {
            return Some(Self { flag, value, word });
        }

        let flag = words[..index].last()?.text.as_str();
        let takes_value = is_flag(flag) && flag.chars().all(is_key) && !is_flag(&word.text);
        (takes_value && word.text != "--").then_some(Self { flag, value: &word.text, word })
    }

    /// Returns the word with the environment variable `variable` in place of its value.
    fn with_variable(&self, variable: &str) -> String {
        match &self.word.text[..self.word.text.len() - self.value.len()] {
            "" => format!("\"${variable}\""),
            prefix => format!("{}\"${variable}\"", shell_quote_if_needed(prefix)),
        }
    }
}

/// Returns whether a word is an option's name, and not a value such as `-1`.
fn is_flag(word: &str) -> bool {
    word.starts_with('-') && word.trim_start_matches('-').starts_with(char::is_alphabetic)
}

fn has_word(words: &[CommandWord], text: &str) -> bool {
    words.iter().any(|word| word.text == text)
}

/// Splits `${NAME:-default}` or `${NAME:=default}`, unless the default is a reference too.
fn variable_and_default(reference: &str) -> Option<(&str, &str)> {
    let (name, default) =
        reference.strip_prefix("${")?.strip_suffix('}')?.split_once(['-', '='])?;
    (!default.contains(['$', '`'])).then_some((name.trim_end_matches(':'), default))
}

/// Returns whether a value is a credential because of the command's words `before` it.
fn is_login_argument(before: &[CommandWord], flag: &str, value: &str) -> bool {
    if has_word(before, "curl") {
        let is_user = flag.ends_with("-user") || flag.ends_with('u') && !flag.starts_with("--");
        let password = value.split_once(':').map_or("", |(_, password)| password);
        return is_user && !password.is_empty() && !password.starts_with('$');
    }

    let follows_sshpass = matches!(before, [.., program, _] if program.text == "sshpass");
    has_word(before, "login") && (flag == "-p" || long_runs(value).next().is_some())
        || follows_sshpass && flag == "-p"
}

/// Adds a secret for the value of the option or variable `flag`, which may be empty, and returns its
/// name.
pub(crate) fn add_secret(flag: &str, job: &mut Job) -> String {
    let name = variable_suffix(flag.trim_start_matches(['-', '+']));
    // The shell sets `PWD` itself.
    let is_usable = name.len() > 2 && name != "PWD" && SecretName::new(&name).is_ok();
    let name = if is_usable { &name } else { "SECRET" };
    let mut names =
        std::iter::once(name.to_owned()).chain((2..).map(|number| format!("{name}_{number}")));
    let secret = names.find(|name| !job.secrets.contains(name)).unwrap_or_default();

    let place =
        if flag.is_empty() { "an argument".into() } else { format!("the value of `{flag}`") };
    job.blockers.push(format!(
        "{place} seems to hold a credential, so it is not in this file: store it with `runyard secrets set \
         {secret}`"
    ));
    job.secrets.push(secret.clone());
    secret
}

/// Returns whether the value of the option or variable `name` is a credential or contains one.
pub(crate) fn is_credential(name: &str, value: &str) -> bool {
    // A URL's query, JSON, or the code of `bash -c` has names and values of its own.
    let is_structured = value.contains(['=', '{']) || value.contains(" --");
    let has_inner_credential =
        named_credentials(value).any(|inner| is_structured || looks_random(inner));
    let has_url_login = value.split("://").skip(1).any(|rest| {
        let login = rest.split('/').next().and_then(|host| host.rsplit_once('@'));
        login.is_some_and(|(login, _)| {
            !login.contains('$') && (login.contains(':') || may_be_token(login))
        })
    });

    is_credential_name(name, value)
        || has_inner_credential
        || has_url_login
        || has_known_token(value)
}

/// Returns the values in `text` that follow the name of a credential.
fn named_credentials(text: &str) -> impl Iterator<Item = &str> {
    let pieces = text.split(|c: char| c.is_whitespace() || "=:&?,;\"'{}".contains(c));
    let pieces = pieces.filter(|piece| !piece.is_empty());
    pieces.clone().zip(pieces.skip(1)).filter_map(|(name, value)| {
        let is_value = !value.starts_with('$') && !value.starts_with("--");
        (is_value && !name.starts_with('$') && is_credential_name(name, value)).then_some(value)
    })
}

fn is_credential_name(name: &str, value: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut parts = name.rsplit(['_', '-', '.']);
    let (last, before) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    if ["", "true", "false", "none", "0", "1"].contains(&value.to_ascii_lowercase().as_str()) {
        return false;
    }

    match last {
        "token" => !TOKENIZER_WORDS.contains(&before) && value.parse::<i32>().is_err(),
        "key" => matches!(before, "api" | "access" | "secret" | "private") || looks_random(value),
        "pass" | "pwd" | "pw" => {
            let is_path = matches!(value.split('/').next(), Some("" | "." | ".."));
            let is_setting = is_path || value.parse::<u8>().is_ok();
            !PASS_WORDS.contains(&before) && !is_setting
        }
        "auth" if value.contains(':') && !value.contains(['/', '$']) => true,
        "auth" | "pat" | "bearer" | "sig" | "signature" | "credential" | "credentials"
        | "creds" => looks_random(value),
        _ => [
            "secret",
            "password",
            "passwd",
            "passphrase",
            "sshpass",
            "apikey",
            "authtoken",
            "accesstoken",
        ]
        .iter()
        .any(|word| last.ends_with(word)),
    }
}

fn has_known_token(text: &str) -> bool {
    let mut pieces = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_' && c != '-');
    pieces.any(|piece| {
        TOKEN_PREFIXES.iter().filter_map(|prefix| piece.strip_prefix(prefix)).any(may_be_token)
    })
}

/// A weaker test than `looks_random`, for a place where a token is expected.
fn may_be_token(text: &str) -> bool {
    long_runs(text).any(|run| !run.bytes().all(|byte| byte.is_ascii_lowercase()))
}
