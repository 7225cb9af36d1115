//! Gives a stage's secrets to the installers, and keeps them out of output, argv and files.

use std::fmt;
use std::io;
use std::ops::Range;
use std::path::Path;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use runyard_requirements::variable_references;

use super::files::{read_text, replace_file};
use super::variables::BuildVariables;
use crate::secrets::{SecretMasker, StageSecrets};

/// Prefixes of the variables that configure the installers.
const INSTALLER_PREFIXES: [&str; 6] =
    ["PIP_", "UV_", "POETRY_HTTP_BASIC_", "GIT_", "CONDA_", "MAMBA_"];
/// Minimum length at which a URL's password is masked by itself. Shorter ones would match too much.
const PASSWORD_MIN: usize = 8;

/// The secrets that a build uses. The environment is then shared only within their project.
#[derive(Clone)]
pub struct BuildSecrets {
    /// The project that owns the secrets.
    pub project: String,
    /// The names and values.
    pub values: Vec<(String, String)>,
}

impl fmt::Debug for BuildSecrets {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BuildSecrets({}, {})", self.project, self.values.len())
    }
}

/// Returns whether a variable configures pip, uv, git or micromamba, judging by its name.
pub fn is_installer_variable(name: &str) -> bool {
    INSTALLER_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

/// Returns whether a variable may hold a credential, judging by its name.
pub fn is_credential_name(name: &str) -> bool {
    const WORDS: [&str; 8] =
        ["TOKEN", "SECRET", "PASSWORD", "PASSWD", "CREDENTIAL", "_AUTH", "_KEY", "APIKEY"];
    let name = name.to_ascii_uppercase();
    WORDS.iter().any(|word| name.contains(word))
}

/// Masks a build's secrets in text.
pub(super) struct TextMasker(Option<SecretMasker>);

impl TextMasker {
    /// Masks each secret, its percent-encoded form, and the password of each URL in it.
    pub(super) fn new(secrets: Option<&BuildSecrets>) -> Self {
        let mut forms = Vec::new();
        for (_, value) in secrets.into_iter().flat_map(|secrets| &secrets.values) {
            forms.extend([value.clone(), percent_encoded(value)]);
            let passwords = login_ranges(value).filter_map(|login| value[login].rsplit(':').next());
            forms.extend(
                passwords.filter(|password| password.len() >= PASSWORD_MIN).map(str::to_owned),
            );
        }

        // The masker needs only the values, so the names stay empty.
        let pairs: Vec<_> = forms.into_iter().map(|form| (String::new(), form)).collect();
        Self(StageSecrets::from_pairs(&pairs).masker(/* extra_texts */ &[]))
    }

    pub(super) fn mask(&mut self, text: &str) -> String {
        let Some(masker) = &mut self.0 else { return text.to_owned() };
        let mut bytes = masker.push(text.as_bytes());
        bytes.extend(masker.finish());
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Also masks the login of every URL, because an installer quotes the node's settings if it cannot
    /// parse them. Some indexes take a token as the user, with or without a password.
    pub(super) fn mask_output(&mut self, text: &str) -> String {
        let mut masked = self.mask(text);
        for (start, _) in masked.clone().rmatch_indices("://") {
            if let Some(login) = lenient_login_range(&masked, start + "://".len()) {
                masked.replace_range(login, "***");
            }
        }
        masked
    }

    /// Masks the secrets in the files below `folder` in which installers record a package's URL.
    /// They omit a password there, but not a token in the path or query. Follows no symlink.
    pub(super) fn mask_package_records(&mut self, folder: &Path) -> io::Result<()> {
        if self.0.is_none() {
            return Ok(());
        }

        for entry in std::fs::read_dir(folder)? {
            let entry = entry?;
            let (path, kind) = (entry.path(), entry.file_type()?);
            let is_record = path.ends_with("direct_url.json") || folder.ends_with("conda-meta");
            if kind.is_dir() {
                self.mask_package_records(&path)?;
            } else if kind.is_file() && is_record {
                let text = read_text(&path)?;
                let masked = self.mask(&text);
                if masked != text {
                    replace_file(&path, masked.as_bytes())?;
                }
            }
        }
        Ok(())
    }
}

/// Returns the position of the `USER:PASSWORD` of each URL in `text`.
pub(crate) fn login_ranges(text: &str) -> impl Iterator<Item = Range<usize>> {
    text.match_indices("://").filter_map(|(scheme_end, _)| {
        let authority = text[scheme_end + 3..].split(['/', '"', ' ', '\n']).next()?;
        Some(scheme_end + 3..scheme_end + 3 + authority.rfind('@')?)
    })
}

/// Returns the position of the login in the URL whose scheme ends at `start`. Its password may have an
/// unescaped `/`, unless that follows a port.
fn lenient_login_range(text: &str, start: usize) -> Option<Range<usize>> {
    let url = text[start..].split(['"', ' ', '\n']).next()?;
    let first = url.find('@')?;
    let login = &url[..first + url[first..].split('/').next()?.rfind('@')?];
    let is_path = login.split_once('/').is_some_and(|(host, _)| {
        host.rsplit_once(':').is_none_or(|(_, port)| port.parse::<u16>().is_ok())
    });
    (!is_path).then_some(start..start + login.len())
}

/// Removes the user and password from each URL in `text`.
pub(super) fn without_logins(text: &str) -> String {
    let mut stripped = String::new();
    let mut copied_until = 0;
    for login in login_ranges(text) {
        stripped.push_str(&text[copied_until..login.start]);
        copied_until = login.end + 1;
    }
    stripped + &text[copied_until..]
}

pub(super) fn percent_encoded(text: &str) -> String {
    /// Everything but the unreserved characters of RFC 3986.
    const ESCAPED: &AsciiSet =
        &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
    utf8_percent_encode(text, ESCAPED).to_string()
}

fn percent_decoded(text: &str) -> String {
    percent_decode_str(text).decode_utf8_lossy().into_owned()
}

/// Moves a login that contains a secret from a requirement's git URL to a credential helper in
/// `variables`. The installers would pass the URL in git's argv, and the user's own helper could
/// store the login.
pub(super) fn hide_git_login(
    requirement: &str,
    secrets: &BuildSecrets,
    variables: &mut BuildVariables,
) -> String {
    let is_secret = |name: &str| secrets.values.iter().any(|(secret, _)| secret == name);
    let positions = requirement.find("git+http").zip(login_ranges(requirement).next());
    let Some((start, login)) = positions.filter(|(start, login)| {
        *start < login.start && variable_references(&requirement[login.clone()]).any(is_secret)
    }) else {
        return requirement.to_owned();
    };

    let rest = &requirement[login.end + 1..];
    let location = rest.split(['@', '#', ' ', ';']).next().unwrap_or_default();
    let scheme = &requirement[start + "git+".len()..login.start];
    let url = variables.expand(&format!("{scheme}{location}"));
    let expanded = variables.expand(&requirement[login.clone()]);
    for (name, value) in git_login_variables(&url, &expanded, variables.get("GIT_CONFIG_COUNT")) {
        variables.set(name, value);
    }
    format!("{}{rest}", &requirement[..login.start])
}

/// Returns the variables with which git uses `login` (`USER:PASSWORD`) for `url`, and none of the
/// user's credential helpers. `config_count` is the `GIT_CONFIG_COUNT` that git would get otherwise.
pub(crate) fn git_login_variables(
    url: &str,
    login: &str,
    config_count: Option<&str>,
) -> Vec<(String, String)> {
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let first_index: u32 =
        config_count.and_then(|count| count.parse::<u16>().ok()).map_or(0, u32::from);
    let name = format!("RUNYARD_GIT_LOGIN_{first_index}");
    let (user, password) = (percent_decoded(user), percent_decoded(password));
    let mut variables = vec![(name.clone(), format!("username={user}\npassword={password}"))];

    // The empty value removes the helpers that were configured earlier.
    let helpers = [String::new(), format!("!f() {{ printf '%s\\n' \"${name}\"; }}; f")];
    for (index, helper) in (first_index..).zip(helpers) {
        variables.push((format!("GIT_CONFIG_KEY_{index}"), format!("credential.{url}.helper")));
        variables.push((format!("GIT_CONFIG_VALUE_{index}"), helper));
    }
    variables.push(("GIT_CONFIG_COUNT".into(), (first_index + 2).to_string()));
    variables
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::process::{Command, Stdio};

    use super::*;

    fn secrets(value: &str) -> BuildSecrets {
        BuildSecrets { project: "p".into(), values: vec![("T".into(), value.into())] }
    }

    #[test]
    fn secret_is_masked_also_when_encoded_or_taken_out_of_its_url() {
        let mut masker = TextMasker::new(Some(&secrets("a+b/cdefg")));
        assert_eq!(masker.mask("x a+b/cdefg a%2Bb%2Fcdefg a+b"), "x *** *** a+b");
        let mut masker = TextMasker::new(Some(&secrets("https://ci:password1@host/simple")));
        assert_eq!(masker.mask("denied: password1"), "denied: ***");
    }

    #[test]
    fn output_shows_no_login_of_the_node() {
        let mask = |text: &str| TextMasker::new(None).mask_output(text);
        for login in ["ci:pw", "token", "token:", "token:x-oauth-basic", "ci:p/w@x", "me@org:pw"] {
            let text = format!("bad URL 'https://{login}@a:8443/r@v1'");
            assert_eq!(mask(&text), "bad URL 'https://***@a:8443/r@v1'");
        }
        for text in ["https://b:8443/r@v1", "https://b/r:x@v1", "http://[::1]:80/r@v1 me@c"] {
            assert_eq!(mask(text), text);
        }
    }

    #[test]
    fn logins_are_removed_from_urls() {
        let text = "http://u:p@a/x@y \"git+https://t@b\" http://c me@d";
        assert_eq!(without_logins(text), "http://a/x@y \"git+https://b\" http://c me@d");
    }

    #[test]
    fn git_gets_the_login_of_a_requirement_from_a_helper() {
        if runyard_testkit::skip_without(&["git"]) {
            return;
        }
        let mut variables = BuildVariables::from_pairs(&[("T", "se%40cret1")]);
        let mut hide = |line| hide_git_login(line, &secrets("se%40cret1"), &mut variables);
        let hidden = hide("a @ git+https://ci:${T}@host.invalid/o/a.git@main#subdirectory=x");
        assert_eq!(hidden, "a @ git+https://host.invalid/o/a.git@main#subdirectory=x");
        assert_eq!(hide("git+https://${T}@host.invalid/b"), "git+https://host.invalid/b");
        assert_eq!(hide("git+https://me@host.invalid/c"), "git+https://me@host.invalid/c");
        for (path, login) in [
            ("o/a.git", "username=ci\npassword=se@cret1\n"),
            ("b", "username=se@cret1\npassword=\n"),
        ] {
            let mut git = Command::new("git");
            git.args(["credential", "fill"]).envs(&variables.0).env("GIT_TERMINAL_PROMPT", "0");
            let mut git = git.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("git");
            let request = format!("url=https://host.invalid/{path}\n");
            git.stdin.take().expect("a pipe").write_all(request.as_bytes()).expect("written");
            let answer = String::from_utf8(git.wait_with_output().expect("ends").stdout);
            assert!(answer.as_ref().is_ok_and(|text| text.ends_with(login)), "{answer:?}");
        }
    }
}
