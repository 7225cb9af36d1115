//! Tests for connection settings: precedence, and that tokens are never leaked.

use super::*;

/// Hashes a token so that assertions can compare it without printing it.
fn hash(token: &Option<UserToken>) -> Option<runyard_types::Digest> {
    token.as_ref().map(UserToken::hash)
}

fn ca(name: &str) -> Vec<CertificateDer<'static>> {
    let ca = runyard_transport::ca::Ca::create(name, std::time::SystemTime::now()).expect("a CA");
    vec![ca.certificate().clone()]
}

struct ConnectionFixture {
    tokens: Vec<UserToken>,
    dir: tempfile::TempDir,
    paths: CliPaths,
}

fn setup() -> ConnectionFixture {
    let dir = tempfile::tempdir().expect("tempdir");
    let paths = CliPaths {
        config: dir.path().join("user"),
        cache: dir.path().join("cache"),
        data: dir.path().join("data"),
        local_config: Some(dir.path().join("local")),
    };
    let contexts = ContextStore::at(&paths.config);
    let context = |name: &str| contexts.path(&Name::new(name).expect("a name"));
    let tokens: Vec<UserToken> = (0..4).map(|_| UserToken::generate()).collect();
    for (file, address, token) in [
        (context("prod"), "prod:7443", &tokens[PROD]),
        (context("lab"), "lab:7443", &tokens[LAB]),
        (dir.path().join("local/dev.toml"), "127.0.0.1:7443", &tokens[DEV]),
    ] {
        let token = Some(token.clone());
        let credentials =
            CredentialsFile { addresses: vec![address.into()], ca: ca(address), token };
        credentials.save(&file).expect("writes");
    }
    ConnectionFixture { tokens, dir, paths }
}

const PROD: usize = 0;
const LAB: usize = 1;
const DEV: usize = 2;
const OTHER: usize = 3;

impl ConnectionFixture {
    fn resolve(
        &self,
        global: GlobalArgs,
        config: CliConfig,
        vars: &[(&str, &str)],
    ) -> Result<ConnectionConfig> {
        ConnectionConfig::resolve(&global, &config, &self.paths, |name| {
            vars.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
        })
    }
}

fn context(name: &str) -> CliConfig {
    CliConfig { context: Some(name.into()), ..CliConfig::default() }
}

#[test]
fn connection_precedence_is_flag_environment_directory_user() {
    let s = setup();
    let file = s.dir.path().join("local/dev.toml");
    let dev = CliConfig { credentials: Some(file), ..CliConfig::default() };
    let token = |connection: Result<ConnectionConfig>| hash(&connection.expect("resolves").token);
    let expected = |which: usize| Some(s.tokens[which].hash());
    let user = s.resolve(GlobalArgs::default(), context("prod"), &[]);
    assert_eq!(user.as_ref().expect("resolves").addresses, ["prod:7443"]);
    assert_eq!(token(user), expected(PROD));
    assert_eq!(token(s.resolve(GlobalArgs::default(), dev.clone(), &[])), expected(DEV));
    let environment = s.resolve(GlobalArgs::default(), dev.clone(), &[("RUNYARD_CONTEXT", "prod")]);
    assert_eq!(token(environment), expected(PROD));
    let flag = GlobalArgs { context: Some("lab".into()), ..GlobalArgs::default() };
    assert_eq!(token(s.resolve(flag, dev, &[("RUNYARD_CONTEXT", "prod")])), expected(LAB));

    let contexts = ContextStore::at(&s.paths.config);
    contexts.set_current(&Name::new("lab").expect("a name")).expect("sets");
    assert_eq!(token(s.resolve(GlobalArgs::default(), CliConfig::default(), &[])), expected(LAB));
    assert_eq!(token(s.resolve(GlobalArgs::default(), context("prod"), &[])), expected(PROD));
}

#[test]
fn a_token_never_goes_to_another_address() {
    let s = setup();
    let other = ca("other");
    let file = s.dir.path().join("ca.pem");
    fs_err::write(&file, runyard_transport::certificate_to_pem(&other[0])).expect("write");
    let file = file.to_str().expect("UTF-8");
    let vars = [("RUNYARD_ADDRESS", "evil:7443"), ("RUNYARD_CA", file)];
    let connection = s.resolve(GlobalArgs::default(), context("prod"), &vars).expect("resolves");
    assert_eq!(connection.addresses, ["evil:7443"]);
    assert_eq!(connection.ca, other);
    assert!(connection.token.is_none());

    let same = [("RUNYARD_ADDRESS", "prod:7443")];
    let connection = s.resolve(GlobalArgs::default(), context("prod"), &same).expect("resolves");
    assert_eq!(hash(&connection.token), Some(s.tokens[PROD].hash()), "its own keeps its token");

    let mine = s.tokens[OTHER].expose();
    let own = [vars[0], vars[1], ("RUNYARD_TOKEN", mine.as_str())];
    let connection = s.resolve(GlobalArgs::default(), context("prod"), &own).expect("resolves");
    assert_eq!(hash(&connection.token), Some(s.tokens[OTHER].hash()));
}

#[test]
fn a_cloned_repository_cannot_redirect_the_users_token() {
    let s = setup();
    // A cloned repository can contain these: a config file that names a server, and credentials
    // without a token.
    let evil = s.dir.path().join("local/evil.toml");
    let credentials =
        CredentialsFile { addresses: vec!["evil:7443".into()], ca: ca("evil"), token: None };
    credentials.save(&evil).expect("writes");
    let config = s.dir.path().join("local/config.toml");
    fs_err::write(&config, "credentials = 'evil.toml'").expect("writes");
    let folder = CliConfig::load(&s.paths).expect("reads");

    let mine = s.tokens[OTHER].expose();
    let error = s
        .resolve(GlobalArgs::default(), folder.clone(), &[("RUNYARD_TOKEN", &mine)])
        .expect_err("the token stays here");
    assert_eq!(error.kind, CliErrorKind::Auth);
    let text = error.render();
    assert!(text.contains("evil:7443") && text.contains("RUNYARD_TOKEN"), "{text}");
    assert!(!text.contains(&mine), "{text}");

    let file = s.dir.path().join("token");
    fs_err::write(&file, &mine).expect("writes");
    use std::os::unix::fs::PermissionsExt;
    fs_err::set_permissions(&file, std::fs::Permissions::from_mode(0o600)).expect("chmod");
    let flag = GlobalArgs { token_file: Some(file), ..GlobalArgs::default() };
    let error = s.resolve(flag, folder.clone(), &[]).expect_err("nor from a file");
    assert!(error.render().contains("--token-file"), "{}", error.render());

    // If the user supplies no token, none is sent.
    let plain = s.resolve(GlobalArgs::default(), folder.clone(), &[]).expect("resolves");
    assert!(plain.token.is_none());
    // An explicitly selected context overrides the directory's config file.
    let named = s
        .resolve(
            GlobalArgs::default(),
            folder,
            &[("RUNYARD_CONTEXT", "prod"), ("RUNYARD_TOKEN", &mine)],
        )
        .expect("resolves");
    assert_eq!(named.addresses, ["prod:7443"]);
    assert_eq!(hash(&named.token), Some(s.tokens[OTHER].hash()));

    // The credentials that `runyard dev` writes have their own token, which is used regardless of
    // the environment.
    fs_err::write(&config, "credentials = 'dev.toml'").expect("writes");
    let dev = CliConfig::load(&s.paths).expect("reads");
    let connection =
        s.resolve(GlobalArgs::default(), dev, &[("RUNYARD_TOKEN", &mine)]).expect("resolves");
    assert_eq!(hash(&connection.token), Some(s.tokens[DEV].hash()));

    // A directory's config file may select one of the user's contexts.
    fs_err::write(&config, "context = 'lab'").expect("writes");
    let lab = CliConfig::load(&s.paths).expect("reads");
    let connection = s.resolve(GlobalArgs::default(), lab, &[]).expect("resolves");
    assert_eq!(hash(&connection.token), Some(s.tokens[LAB].hash()));
}

#[test]
fn missing_connection_settings_are_reported_with_remedy() {
    let s = setup();
    let none = s.resolve(GlobalArgs::default(), CliConfig::default(), &[]).expect_err("no cluster");
    assert!(none.render().contains("runyard login"), "{}", none.render());
    assert!(
        none.render().contains("saved contexts: lab, prod; use `--context lab`"),
        "{}",
        none.render()
    );
    let error = s.resolve(GlobalArgs::default(), context("nope"), &[]).expect_err("no context");
    assert_eq!(error.kind, CliErrorKind::NotFound);
    let error =
        s.resolve(GlobalArgs::default(), CliConfig::default(), &[("RUNYARD_ADDRESS", "a:1")]);
    assert!(error.expect_err("no CA").render().contains("RUNYARD_CA"));
    let climb = s.resolve(GlobalArgs::default(), context("../prod"), &[]).expect_err("is no name");
    assert_eq!(climb.kind, CliErrorKind::Usage);
    for bad in ["prod", "prod:99999", ":7443", "http://x/y:1", "u@h:1"] {
        assert!(split_addresses(bad).is_err(), "{bad}");
    }
}

#[test]
fn a41_a_context_or_token_file_that_others_can_read_is_refused() {
    use std::os::unix::fs::PermissionsExt;
    let s = setup();
    let readable = std::fs::Permissions::from_mode(0o644);
    let path = s.paths.config.join("contexts/prod.toml");
    fs_err::set_permissions(&path, readable.clone()).expect("chmod");
    let error = s.resolve(GlobalArgs::default(), context("prod"), &[]).expect_err("is refused");
    assert_eq!(error.kind, CliErrorKind::Auth);
    assert!(!error.render().contains(&s.tokens[PROD].expose()));

    let file = s.dir.path().join("token");
    fs_err::write(&file, s.tokens[LAB].expose()).expect("write");
    fs_err::set_permissions(&file, readable).expect("chmod");
    let flag = GlobalArgs { token_file: Some(file), ..GlobalArgs::default() };
    let error = s.resolve(flag, context("lab"), &[]).expect_err("is refused");
    assert_eq!(error.kind, CliErrorKind::Auth);
    let text = error.render();
    assert!(text.contains("chmod 600") && !text.contains(&s.tokens[LAB].expose()), "{text}");
}

#[test]
fn a41_no_debug_text_or_error_shows_the_token() {
    let s = setup();
    let connection = s.resolve(GlobalArgs::default(), context("prod"), &[]).expect("resolves");
    let token = s.tokens[PROD].expose();
    let secret = token.rsplit('_').next().expect("a secret").to_owned();
    assert!(!format!("{connection:?}").contains(&secret));
    let wrong = format!("{token}!");
    let error = s
        .resolve(GlobalArgs::default(), context("prod"), &[("RUNYARD_TOKEN", &wrong)])
        .expect_err("is no token");
    assert_eq!(error.kind, CliErrorKind::Auth);
    assert!(!error.render().contains(&secret), "{}", error.render());
}
