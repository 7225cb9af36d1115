//! Recognizes the files and variables that hold credentials, by their names.

/// Stands for a package index's credentials that a run does not get.
pub const WITHHELD: &str = "runyard-withheld";

/// The endings of keys, key stores and files of variables.
const ENDINGS: [&str; 10] =
    ["der", "env", "envrc", "jks", "key", "keystore", "keytab", "p12", "pem", "pfx"];
/// The endings that a name in `NAMES` or `LAST_WORDS` may have. Source code and pickles are not among them.
const TEXT_ENDINGS: [&str; 9] = ["", "cfg", "conf", "ini", "json", "toml", "txt", "yaml", "yml"];
/// Whole names. In a longer name, "token" mostly belongs to a vocabulary, as in `id_to_token.json`.
const NAMES: &str = "token secret secrets password kaggle kubeconfig npmrc pgpass pypirc s3cfg \
                     id_dsa id_ecdsa id_ed25519 id_rsa";
/// Names that may have any prefix.
const LAST_WORDS: &str = "credentials netrc api_key apikey private_key client_secret service_account \
                          access_token api_token auth_token github_token hf_token";

/// Returns whether the name of the file at `path` is one that credentials usually have.
pub fn looks_like_credentials(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path).to_ascii_lowercase().replace('-', "_");
    if let Some(variant) = name.strip_prefix(".env.") {
        return !["example", "sample", "template"].contains(&variant);
    }

    let visible = name.trim_start_matches('.');
    let (stem, ending) = visible.rsplit_once('.').unwrap_or((visible, ""));
    // A browser numbers a second download, and Google appends the client's ID.
    let stem = stem.split_once(" (").map_or(stem, |(stem, _)| stem);
    let stem = if stem.starts_with("client_secret_") { "client_secret" } else { stem };
    name.rsplit_once('.').is_some_and(|(_, ending)| ENDINGS.contains(&ending))
        || TEXT_ENDINGS.contains(&ending)
            && (NAMES.split(' ').any(|known| stem == known)
                || LAST_WORDS.split(' ').any(|known| stem.ends_with(known)))
}

/// Returns what replaces the withheld secret `name`, if a build would fall back to a public index without it.
pub fn index_placeholder(name: &str) -> Option<String> {
    let prefixes = "PIP_INDEX PIP_EXTRA_INDEX UV_INDEX UV_EXTRA_INDEX UV_DEFAULT_INDEX POETRY_HTTP";
    prefixes.split(' ').any(|prefix| name.starts_with(prefix)).then(|| format!("{WITHHELD}@{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_told_from_vocabularies_and_code() {
        let credentials = ".env a/.env.local prod.env .netrc .git-credentials token Token.txt \
                           .hf_token secrets.yml gcp-service-account.json id_rsa keys/a.pem a.p12";
        for path in credentials.split(' ') {
            assert!(looks_like_credentials(path), "{path}");
        }
        assert!(
            ["kaggle (1).json", "client_secret_12-ab.json"]
                .iter()
                .all(|it| looks_like_credentials(it))
        );
        let others = "tokenizer.json tokens.txt special_tokens_map.json id_to_token.json token.pkl \
                      Flickr8k.token.txt token/vocab.txt token/ secrets.py .env.example env key \
                      id_rsa.pub keys.json";
        for path in others.split(' ') {
            assert!(!looks_like_credentials(path), "{path}");
        }
    }
}
