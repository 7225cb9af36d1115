//! Decides where packages come from, once for both installers.
//!
//! pip and uv disagree on whether a variable, a flag or a line of the requirements wins, and on how
//! several indexes are searched. The settings are therefore merged here by pip's rules, and each
//! installer is given the result.

use super::credentials::{percent_encoded, without_logins};
use super::pip_config::PipConfig;
use super::private_indexes::{IndexCredentials, PYTORCH_HOST, host_of, lacks_credentials};
use super::variables::BuildVariables;
use super::{EnvironmentError, EnvironmentSpec, PackageIndex, UvSources};
use crate::workspace::variable_name;

/// uv's strategy that takes a package from the first index that has its name.
const FIRST_INDEX: &str = "first-index";
/// uv's strategy that takes the best version from any index, as pip does.
const BEST_MATCH: &str = "unsafe-best-match";
/// The packages of which PyTorch's indexes have builds of their own.
const PYTORCH_PACKAGES: &str = "torch torchvision torchaudio torchao torchcodec torchrec torchtext \
                                xformers fbgemm-gpu triton triton-rocm triton-xpu pytorch-triton \
                                pytorch-triton-rocm pytorch-triton-xpu";

/// The sources that one call of an installer takes packages from. The debug form, with the field
/// names, is part of the content key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct IndexSettings {
    /// `None` leaves the choice to the installer.
    default: Option<String>,
    extra: Vec<String>,
    find_links: Vec<String>,
    trusted_hosts: Vec<String>,
    no_index: bool,
    prereleases: bool,
    /// uv's `--index-strategy`. `None` leaves the choice to uv.
    strategy: Option<String>,
}

impl IndexSettings {
    /// Merges the settings of the host and of `spec`. If the host configures both installers, the
    /// one in use wins.
    pub(super) fn new(
        spec: &EnvironmentSpec,
        variables: &BuildVariables,
        pip: &PipConfig,
        uses_uv: bool,
    ) -> Self {
        let choose = |pip_option: &str, uv_variables: &[&str]| {
            let values = uv_variables.iter().filter_map(|name| variables.get(name));
            let separator = if pip_option == "find-links" { ',' } else { ' ' };
            let words =
                values.flat_map(|value| value.split(separator)).filter(|word| !word.is_empty());
            let uv_values: Vec<_> =
                words.map(|word| resolve_named_index(word, variables)).collect();
            let pip_values = pip.list(pip_option);
            if pip_values.is_empty() || (uses_uv && !uv_values.is_empty()) {
                uv_values
            } else {
                pip_values
            }
        };

        let mut settings = Self {
            default: choose("index-url", &["UV_DEFAULT_INDEX", "UV_INDEX_URL"]).into_iter().next(),
            extra: choose("extra-index-url", &["UV_INDEX", "UV_EXTRA_INDEX_URL"]),
            find_links: choose("find-links", &["UV_FIND_LINKS"]),
            trusted_hosts: choose("trusted-host", &["UV_INSECURE_HOST"]),
            no_index: pip.flag("no-index"),
            prereleases: pip.flag("pre"),
            strategy: None,
        };
        // Indexes that were configured for uv keep its protection against dependency confusion.
        if !settings.extra.is_empty() && settings.extra == pip.list("extra-index-url") {
            settings.strategy = Some(BEST_MATCH.into());
        }

        if let Some(uv) = &spec.uv {
            for index in uv.indexes.iter().rev() {
                let url = settings.url_with_login(index, variables);
                let list =
                    if index.is_flat { &mut settings.find_links } else { &mut settings.extra };
                list.insert(0, url);
                settings.strategy = Some(FIRST_INDEX.into());
            }
            if let Some(index) = &uv.default_index {
                settings.default = Some(settings.url_with_login(index, variables));
            }
        }

        if let Some(index) = &spec.index {
            settings.default = Some(variables.expand(index));
        }
        settings.add_options([&spec.constraints, &spec.requirements], variables);

        if let Some(strategy) = chosen_strategy(spec, variables) {
            settings.strategy = Some(strategy.into());
        }
        settings
    }

    /// Applies the index options of requirements files.
    fn add_options(&mut self, texts: [&String; 2], variables: &BuildVariables) {
        let mut extra = Vec::new();
        let lines = texts.into_iter().flat_map(|text| text.lines());
        for (option, value) in lines.map(split_index_options).flat_map(|(options, _rest)| options) {
            let value = variables.expand(value);
            match option {
                "--index-url" => (self.default, self.extra) = (Some(value), Vec::new()),
                "--extra-index-url" => extra.push(value),
                "--find-links" => self.find_links.push(value),
                "--trusted-host" => self.trusted_hosts.push(value),
                "--no-index" => self.no_index = true,
                // Only `--pre` is left.
                _ => self.prereleases = true,
            }
        }

        if !extra.is_empty() {
            self.extra.extend(extra);
            self.strategy = Some(BEST_MATCH.into());
        }
    }

    /// Returns the first URL of an index or `--find-links` page in use that `matches` accepts.
    pub(super) fn find_url(&self, matches: impl Fn(&str) -> bool) -> Option<&str> {
        let indexes = self.default.iter().chain(&self.extra).filter(|_| !self.no_index);
        indexes.chain(&self.find_links).map(String::as_str).find(|url| matches(url))
    }

    /// Omits the unreadable extra indexes, at which uv would end its search.
    pub(super) fn without_unreadable_extras(&self) -> Self {
        let mut settings = self.clone();
        settings.extra.retain(|url| !lacks_credentials(url));
        settings.find_links.retain(|url| !lacks_credentials(url));
        settings
    }

    /// Returns the settings with which no public package replaces one of a private index, or
    /// fails if there are none. `configured` has the indexes that uv finds in the node's files.
    pub(super) fn for_unlocked(
        &self,
        spec: &EnvironmentSpec,
        variables: &BuildVariables,
        configured: &[UvSources],
        credentials: &IndexCredentials,
        uses_uv: bool,
    ) -> Result<Self, EnvironmentError> {
        let default = configured.iter().rev().find_map(|file| file.default_index.as_ref());
        let default = default.filter(|_| self.default.is_none());
        let configured = configured.iter().flat_map(|file| &file.indexes).chain(default);
        let configured = configured.map(|index| self.url_with_login(index, variables));
        let extra: Vec<_> = self.extra.iter().cloned().chain(configured).collect();
        let (mut private, public): (Vec<_>, Vec<_>) =
            extra.iter().chain(&self.default).partition(|url| credentials.is_private(url));
        // An index that only a default login makes private may as well be a public mirror.
        private.sort_by_key(|url| !credentials.has_own_login(url));
        let may_be_open = private.iter().skip(1).any(|url| !credentials.has_own_login(url));
        let (pytorch, open): (Vec<_>, Vec<_>) =
            public.into_iter().partition(|url| url.contains(PYTORCH_HOST));

        let chosen = chosen_strategy(spec, variables);
        let is_waived = self.no_index || chosen.is_some_and(|strategy| strategy != FIRST_INDEX);
        let uses_pypi = self.default.is_none() && default.is_none();
        let is_exposed = !is_waived && (uses_pypi || may_be_open || !open.is_empty());
        let Some(first) = private.first().filter(|_| is_exposed) else { return Ok(self.clone()) };
        if !uses_uv {
            return Err(EnvironmentError::PrivateIndex(format!(
                "pip could take a public package instead of one from the private index {}. Install `uv` \
                 on the node (a conda environment does not use it), use a lock file or hashes, or make \
                 that index the only one with `--index-url`",
                host_of(first)
            )));
        }

        // Indexes that were configured for uv keep their order.
        let mut settings = self.clone();
        if self.strategy.as_deref() == Some(BEST_MATCH) {
            settings.strategy = Some(FIRST_INDEX.into());
            settings.extra = private.into_iter().chain(open).cloned().collect();
            settings.default = self.default.as_ref().and_then(|_| settings.extra.pop());
            // uv adds the files of a `--find-links` page to those of the first index.
            for index in pytorch.iter().map(|url| url.trim_end_matches('/')) {
                let pages = PYTORCH_PACKAGES.split(' ').map(|name| format!("{index}/{name}/"));
                settings.find_links.extend(pages);
            }
        }
        Ok(settings)
    }

    /// Returns the `--find-links` pages that `earlier` lacks.
    pub(super) fn added_pages(&self, earlier: &Self) -> &[String] {
        self.find_links.get(earlier.find_links.len()..).unwrap_or_default()
    }

    /// Removes the `--find-links` pages that are lines of `text`.
    pub(super) fn remove_pages(&mut self, text: &str) {
        self.find_links.retain(|url| !text.lines().any(|line| line == url));
    }

    /// Returns the settings for packages that were locked on `index`. With `keep_others`, uv takes
    /// the names that this index lacks, such as build dependencies, from the usual ones.
    pub(super) fn for_locked(
        &self,
        index: &PackageIndex,
        variables: &BuildVariables,
        keep_others: bool,
    ) -> Self {
        let url = self.url_with_login(index, variables);
        let mut settings = Self { strategy: Some(FIRST_INDEX.into()), ..self.clone() };
        if index.is_flat {
            settings.find_links.insert(0, url);
            settings.no_index |= !keep_others;
        } else if keep_others {
            settings.extra.insert(0, url);
        } else {
            (settings.default, settings.extra) = (Some(url), Vec::new());
        }
        settings
    }

    /// Returns an index's URL with its login: from the variables for its name, or else from the
    /// same URL in these settings.
    fn url_with_login(&self, index: &PackageIndex, variables: &BuildVariables) -> String {
        let url = variables.expand(&index.url);
        let is_same = |candidate: &&String| {
            without_logins(candidate).trim_end_matches('/') == url.trim_end_matches('/')
        };
        let configured_url = || self.default.iter().chain(&self.extra).find(is_same).cloned();
        with_named_login(&index.name, &url, variables).or_else(configured_url).unwrap_or(url)
    }

    /// Passes the settings to uv, and returns the flags for those that have no variable.
    pub(super) fn configure_uv(&self, variables: &mut BuildVariables) -> &'static [&'static str] {
        variables.remove(&["UV_INDEX_URL", "UV_EXTRA_INDEX_URL"]);
        for (name, value) in [
            ("UV_DEFAULT_INDEX", self.default.clone().unwrap_or_default()),
            ("UV_INDEX", self.extra.join(" ")),
            ("UV_FIND_LINKS", self.find_links.join(",")),
            ("UV_INSECURE_HOST", self.trusted_hosts.join(" ")),
            ("UV_INDEX_STRATEGY", self.strategy.clone().unwrap_or_default()),
        ] {
            if value.is_empty() {
                variables.remove(&[name]);
            } else {
                variables.set(name, value);
            }
        }

        if self.prereleases {
            variables.set("UV_PRERELEASE", "allow");
        }
        if self.no_index { &["--no-index"] } else { &[] }
    }

    /// Passes the settings to pip, and returns the lines that must start its requirements file.
    /// Only there does an index replace the extra ones of pip.conf. The lines refer to variables,
    /// so that no credential is written to the file.
    pub(super) fn configure_pip(&self, variables: &mut BuildVariables) -> String {
        let options = (self.default.iter().map(|url| ("--index-url", url)))
            .chain(self.extra.iter().map(|url| ("--extra-index-url", url)))
            .chain(self.find_links.iter().map(|url| ("--find-links", url)))
            .chain(self.trusted_hosts.iter().map(|host| ("--trusted-host", host)));

        let mut lines = String::new();
        for (number, (option, value)) in options.enumerate() {
            variables.set(format!("RUNYARD_INDEX_{number}"), value);
            lines += &format!("{option} \"${{RUNYARD_INDEX_{number}}}\"\n");
        }
        lines += if self.no_index { "--no-index\n" } else { "" };
        lines + if self.prereleases { "--pre\n" } else { "" }
    }
}

/// Returns the index strategy that the node, the stage or the project has set.
fn chosen_strategy<'a>(
    spec: &'a EnvironmentSpec,
    variables: &'a BuildVariables,
) -> Option<&'a str> {
    let project_strategy = spec.uv.as_ref().and_then(|uv| uv.strategy.as_deref());
    variables.get("UV_INDEX_STRATEGY").or(project_strategy)
}

/// Converts uv's `NAME=URL` to a URL with that index's login.
fn resolve_named_index(index: &str, variables: &BuildVariables) -> String {
    match index.split_once('=').filter(|(name, _)| !name.contains([':', '/'])) {
        Some((name, url)) => with_named_login(name, url, variables).unwrap_or_else(|| url.into()),
        None => index.to_owned(),
    }
}

/// Adds the login that uv's or Poetry's variables hold for the index `name`, if any.
pub(super) fn with_named_login(
    name: &str,
    url: &str,
    variables: &BuildVariables,
) -> Option<String> {
    let credential = |part: &str| {
        let names = ["UV_INDEX", "POETRY_HTTP_BASIC"]
            .map(|prefix| format!("{prefix}_{}_{part}", variable_name(name)));
        names.iter().find_map(|name| variables.get(name)).map(percent_encoded)
    };

    let (scheme, rest) = url.split_once("://")?;
    let (authority, _) = rest.split_once('/').unwrap_or((rest, ""));
    let login = authority.rsplit_once('@').map(|(login, _)| login);

    let password = credential("PASSWORD");
    let user = match credential("USERNAME") {
        Some(user) => user,
        None if password.is_some() => login.unwrap_or_default().split(':').next()?.to_owned(),
        None => return None,
    };
    let rest = &rest[login.map_or(0, |login| login.len() + 1)..];
    Some(format!("{scheme}://{user}:{}@{rest}", password.unwrap_or_default()))
}

/// Splits a line of a requirements file into its index options, by their long names, and the rest.
pub(super) fn split_index_options(line: &str) -> (Vec<(&'static str, &str)>, String) {
    const WITH_VALUE: [(&str, &str); 4] = [
        ("--index-url", "-i"),
        ("--extra-index-url", "--extra-index"),
        ("--find-links", "-f"),
        ("--trusted-host", "--trusted-host"),
    ];
    if !line.starts_with('-') {
        return (Vec::new(), line.to_owned());
    }

    let mut options = Vec::new();
    let mut rest = Vec::new();
    let mut quote = None;
    let words = line.split(|c: char| {
        if quote == Some(c) || (quote.is_none() && matches!(c, '"' | '\'')) {
            quote = quote.xor(Some(c));
        }
        quote.is_none() && c.is_whitespace()
    });
    let mut words = words.filter(|word| !word.is_empty());

    while let Some(word) = words.next() {
        let match_option = |(long, short): (&'static str, &str)| {
            Some((long, word.strip_prefix(long).or_else(|| word.strip_prefix(short))?))
        };
        if let Some(flag) = ["--no-index", "--pre"].into_iter().find(|flag| *flag == word) {
            options.push((flag, ""));
        } else if let Some((option, value)) = WITH_VALUE.into_iter().find_map(match_option) {
            let value = if value.is_empty() { words.next().unwrap_or_default() } else { value };
            options.push((option, value.trim_start_matches('=').trim_matches(['"', '\''])));
        } else {
            rest.push(word);
        }
    }
    (options, rest.join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(host: &[(&str, &str)], index: Option<&str>, list: &str) -> IndexSettings {
        let mut variables = BuildVariables::from_pairs(host);
        variables.set("PIP_CONFIG_FILE", "/dev/null");
        let spec = EnvironmentSpec {
            requirements: list.into(),
            index: index.map(Into::into),
            ..EnvironmentSpec::default()
        };
        IndexSettings::new(&spec, &variables, &PipConfig::load(&variables, None), true)
    }

    #[test]
    fn list_overrides_stage_index_which_overrides_host() {
        let host =
            [("PIP_INDEX_URL", "http://host"), ("PIP_EXTRA_INDEX_URL", "http://more"), ("T", "t")];
        assert_eq!(settings(&host, None, "a").default.as_deref(), Some("http://host"));
        let staged = settings(&host, Some("http://stage"), "a");
        assert_eq!((staged.default.as_deref(), staged.extra.len()), (Some("http://stage"), 1));
        let listed = settings(&host, Some("http://stage"), "--pre -i http://${T}@list");
        assert_eq!((listed.default.as_deref(), listed.extra.len()), (Some("http://t@list"), 0));
        assert!(listed.prereleases);
    }

    #[test]
    fn only_indexes_that_were_configured_for_pip_are_searched_as_by_pip() {
        let strategy = |host, list| settings(host, None, list).strategy;
        assert_eq!(strategy(&[], "--extra-index-url=http://a").as_deref(), Some(BEST_MATCH));
        assert_eq!(
            strategy(&[("PIP_EXTRA_INDEX_URL", "http://a")], "").as_deref(),
            Some(BEST_MATCH)
        );
        assert_eq!(strategy(&[("UV_INDEX", "http://a")], ""), None);
        let strict = [("UV_INDEX_STRATEGY", FIRST_INDEX)];
        assert_eq!(strategy(&strict, "--extra-index-url http://a").as_deref(), Some(FIRST_INDEX));
    }

    #[test]
    fn private_index_comes_first_and_needs_uv() {
        let unlocked = |list: &str, host: &[(&str, &str)], uses_uv| {
            let (spec, variables) = (EnvironmentSpec::default(), BuildVariables::from_pairs(host));
            let credentials = IndexCredentials::default();
            settings(host, None, list).for_unlocked(&spec, &variables, &[], &credentials, uses_uv)
        };
        let public = "--extra-index-url http://torch";
        let both = format!("{public} --extra-index-url http://ci:pw@corp");

        let found = unlocked(&both, &[], true).expect("uv");
        assert_eq!(found.extra, ["http://ci:pw@corp", "http://torch"]);
        assert_eq!(found.strategy.as_deref(), Some(FIRST_INDEX));
        let error = unlocked(&both, &[], false).expect_err("pip").to_string();
        assert!(error.contains("private index corp."), "{error}");

        let private_default = "--index-url http://ci:pw@corp";
        let found = unlocked(&format!("{private_default} {public}"), &[], true).expect("uv");
        assert_eq!(found.extra, ["http://ci:pw@corp"]);
        assert_eq!(found.default.as_deref(), Some("http://torch"));
        for closed in ["https://download.pytorch.org/whl/cpu", "http://ci:pw@other"] {
            let list = format!("{private_default} --extra-index-url {closed}");
            assert_eq!(unlocked(&list, &[], false).expect("pip"), settings(&[], None, &list));
        }

        assert!(unlocked(&both, &[("UV_INDEX_STRATEGY", BEST_MATCH)], false).is_ok());
        for uses_uv in [false, true] {
            assert_eq!(
                unlocked(public, &[], uses_uv).expect("public"),
                settings(&[], None, public)
            );
        }
    }

    #[test]
    fn default_login_does_not_let_a_mirror_replace_private_packages() {
        let home = tempfile::tempdir().expect("a folder");
        std::fs::write(home.path().join(".netrc"), "default login ci").expect("written");
        let (spec, mut variables) = (EnvironmentSpec::default(), BuildVariables::default());
        variables.set("HOME", home.path());
        let credentials = IndexCredentials::load(&variables, None, None);
        for (list, private) in [
            ("-i http://mirror --extra-index-url http://corp", "http://corp"),
            ("-i http://ci:pw@corp --extra-index-url http://mirror", "http://ci:pw@corp"),
        ] {
            let listed = settings(&[], None, list);
            let found =
                listed.for_unlocked(&spec, &variables, &[], &credentials, true).expect("uv");
            assert_eq!(found.extra, [private]);
            assert_eq!(found.strategy.as_deref(), Some(FIRST_INDEX));
        }
    }

    #[test]
    fn private_default_index_of_uv_toml_comes_first() {
        let file = runyard_requirements::uv_toml_indexes("index-url = 'http://ci:pw@corp'");
        let (spec, variables) = (EnvironmentSpec::default(), BuildVariables::default());
        let listed = settings(&[], None, "--extra-index http://public");
        let credentials = IndexCredentials::default();
        let found = listed.for_unlocked(&spec, &variables, &[file], &credentials, true);
        assert_eq!(found.expect("uv").extra, ["http://ci:pw@corp", "http://public"]);
    }

    #[test]
    fn named_index_gets_its_login_from_variables() {
        let host = [("UV_INDEX", "my-corp=http://ci@a/s"), ("UV_INDEX_MY_CORP_PASSWORD", "p/w")];
        assert_eq!(settings(&host, None, "").extra, ["http://ci:p%2Fw@a/s"]);
    }

    #[test]
    fn other_options_stay_in_the_list() {
        let (options, rest) = split_index_options("--prefer-binary -f '/a b' -ihttp://x");
        assert_eq!(options, [("--find-links", "/a b"), ("--index-url", "http://x")]);
        assert_eq!(rest, "--prefer-binary");
    }
}
