//! Tests the users, roles and tokens that logins by single sign-on create.

use runyard_state::entity::{Ciphertext, Role, Run, SsoClientSecret, SsoSettings, TokenKind};
use runyard_state::{
    AddModelVersion, ChangeSso, Command, CreateToken, Grant, IssueMlflowToken, IssueToken,
    OpenBrowserSession, RecordSsoLogin, RemoveUser, RevokeToken, STATE_VERSION, SetEncryptionKey,
    SetUser, SetVersion, SsoChange, State, VersionContent,
};
use runyard_types::{Digest, DurationMs, decode, encode};

use super::common::TestEnv;

const ISSUER: &str = "https://id.example";
const HOUR_MS: u64 = 3_600_000;

fn change(change: SsoChange) -> Command {
    Command::ChangeSso(ChangeSso { change, principal: "root".into() })
}

fn set_up(issuer: &str, client_secret: Option<SsoClientSecret>) -> Command {
    change(SsoChange::Set(Box::new(SsoSettings {
        issuer: issuer.into(),
        client_id: "runyard".into(),
        client_secret,
        url: "https://gpu.example".into(),
        groups_claim: "groups".into(),
        scopes: Vec::new(),
        login_ttl: DurationMs(HOUR_MS),
    })))
}

fn map(group: &str, role: Option<Role>) -> Command {
    change(SsoChange::MapGroup { group: group.into(), grant: Grant { project: None, role } })
}

/// Returns a cluster with the admin `ada`, her token `root`, and the groups `ml` and `ops`.
fn cluster() -> TestEnv {
    let mut env = TestEnv::new();
    let (id, name, principal) = ("root".into(), "ada".into(), "server init".into());
    let (kind, hash) = (TokenKind::User, Digest::of(b"root"));
    env.ok(Command::CreateToken(CreateToken { id, kind, name, hash, ttl: None, principal }));
    assert!(env.refused(set_up(ISSUER, None)).contains("cluster finalize"));

    env.ok(Command::SetVersion(SetVersion { version: STATE_VERSION, principal: "ada".into() }));
    env.ok(set_up(ISSUER, None));
    env.ok(map("ml", Some(Role::Submitter)));
    env.ok(map("ops", Some(Role::Admin)));
    env
}

/// Returns the ID of the login's token, if it gets one.
fn log_in(env: &mut TestEnv, subject: &str, name: &str, groups: &[&str]) -> Option<String> {
    let token_id = format!("login-{}", env.state.clock.wall.0);
    env.ok(Command::RecordSsoLogin(Box::new(RecordSsoLogin {
        issuer: env.state.require_sso().expect("it is set up").settings.issuer.clone(),
        subject: subject.into(),
        preferred_name: name.into(),
        groups: groups.iter().map(ToString::to_string).collect(),
        email: None,
        hosted_domain: None,
        token_id: token_id.clone(),
        token_hash: Digest::of(b"login"),
    })));
    env.state.tokens.contains_key(&token_id).then_some(token_id)
}

fn role(env: &TestEnv, token_id: &str) -> Option<Role> {
    env.state.grants_of(env.state.tokens.get(token_id)?).everywhere
}

fn set_user(by: &str, name: &str, role: Option<Role>, disabled: Option<bool>) -> Command {
    let grant = role.map(|role| Grant { project: None, role: Some(role) });
    Command::SetUser(SetUser { name: name.into(), grant, disabled, principal: by.into() })
}

#[test]
fn user_is_identified_by_issuer_and_subject_and_never_by_name() {
    let mut env = cluster();
    let name_of = |env: &mut TestEnv, subject, name| {
        let token_id = log_in(env, subject, name, &["ml"]).expect("a token");
        env.state.tokens[&token_id].name.clone()
    };
    for (subject, preferred, expected) in [
        ("1", "Ada", "ada-2"),
        ("1", "married", "ada-2"),
        ("2", "ada-2", "ada-2-2"),
        ("3", "admin", "admin-2"),
        ("4", "root", "root-2"),
        ("5", " Bo Li ", "bo-li"),
        ("6", "李", "user"),
    ] {
        assert_eq!(name_of(&mut env, subject, preferred), expected);
    }

    env.ok(set_up("https://other.example", None));
    assert_eq!(env.state.users["ada-2"].grants.highest(), None);
    assert_eq!(name_of(&mut env, "1", "ada"), "ada-3");
    assert_eq!(decode::<State>("a state", &encode(&env.state)).expect("it reads"), env.state);
}

#[test]
fn roles_follow_the_groups_of_the_last_login_and_the_current_map() {
    let mut env = cluster();
    assert_eq!(log_in(&mut env, "1", "bob", &["sales"]), None);
    assert!(!env.state.users.contains_key("bob"));

    let first = log_in(&mut env, "1", "bob", &["ml", "ops"]).expect("a token");
    assert_eq!(role(&env, &first), Some(Role::Admin));
    log_in(&mut env, "1", "bob", &["ml"]).expect("a token");
    assert_eq!(role(&env, &first), Some(Role::Submitter));
    env.ok(map("ml", Some(Role::Viewer)));
    assert_eq!(role(&env, &first), Some(Role::Viewer));
    assert!(env.refused(set_user("root", "bob", Some(Role::Admin), None)).contains("sso map"));

    assert_eq!(log_in(&mut env, "1", "bob", &[]), None);
    assert!(env.state.tokens[&first].revoked);
    let second = log_in(&mut env, "1", "bob", &["ml"]).expect("a token");
    env.ok(map("ml", None));
    assert!(env.state.tokens[&second].revoked);
    assert!(env.refused(map("ml", None)).contains("no role there"));

    let third = log_in(&mut env, "1", "bob", &["ops"]).expect("a token");
    env.ok(set_user("root", "bob", None, Some(true)));
    assert_eq!(log_in(&mut env, "1", "bob", &["ops"]), None, "a disabled user stays disabled");
    env.ok(change(SsoChange::Remove));
    assert!(env.state.tokens[&third].revoked);
}

#[test]
fn login_creates_no_token_that_outlasts_it_and_is_never_the_last_admin() {
    let mut env = cluster();
    let login = log_in(&mut env, "1", "bob", &["ops"]).expect("a token");
    let issue = |by: &str, user: &str, ttl_ms: Option<u64>| {
        let (id, user, principal) = ("new".into(), user.into(), by.into());
        let (hash, ttl) = (Digest::of(b"new"), ttl_ms.map(DurationMs));
        Command::IssueToken(IssueToken {
            id,
            user,
            hash,
            role: None,
            project: None,
            ttl,
            principal,
        })
    };
    assert!(env.refused(issue("root", "bob", None)).contains("runyard login"));
    for ttl_ms in [None, Some(HOUR_MS / 2)] {
        assert!(env.refused(issue(&login, "ada", ttl_ms)).contains("outlast"));
    }

    for lockout in [
        set_user(&login, "ada", None, Some(true)),
        Command::RemoveUser(RemoveUser { name: "ada".into(), principal: "bob".into() }),
        Command::RevokeToken(RevokeToken { id: "root".into(), principal: login.clone() }),
    ] {
        assert!(env.refused(lockout).contains("the last"));
    }
    env.ok(set_user("root", "tokenless", Some(Role::Admin), None));
    let removal = Command::RemoveUser(RemoveUser { name: "ada".into(), principal: "bob".into() });
    assert!(env.refused(removal).contains("the last token"));
    env.ok(issue("root", "ada", None));
}

#[test]
fn repeated_logins_keep_few_tokens_and_runs_outlast_them() {
    let mut env = cluster();
    let logins = Vec::from_iter((0..40).filter_map(|_| log_in(&mut env, "1", "bob", &["ml"])));
    assert_eq!(logins.iter().position(|id| env.state.tokens.contains_key(id)), Some(24));

    env.apply_after(2 * HOUR_MS, map("guests", Some(Role::Viewer))).outcome.expect("mapped");
    let project = "vision".parse().expect("a name");
    assert_eq!(env.state.check_user_has_role("bob", &project, Role::Submitter), Ok(()));
    log_in(&mut env, "1", "bob", &["ml"]).expect("a token");
    assert_eq!(env.state.tokens.size(), 2);
}

#[test]
fn runs_act_on_a_login_for_thirty_days() {
    let mut env = cluster();
    log_in(&mut env, "1", "bob", &["ml"]).expect("a token");
    let project = "vision".parse().expect("a name");
    let check =
        |env: &TestEnv, name| env.state.check_user_has_role(name, &project, Role::Submitter);

    env.apply_after(29 * 24 * HOUR_MS, map("a", Some(Role::Viewer))).outcome.expect("mapped");
    assert_eq!(check(&env, "bob"), Ok(()));
    env.apply_after(25 * HOUR_MS, map("b", Some(Role::Viewer))).outcome.expect("mapped");
    assert!(check(&env, "bob").is_err_and(|error| error.contains("not logged in for 30 days")));
    assert_eq!(check(&env, "ada"), Ok(()));

    let mut submission = env.submission("version: 1\nname: p\nstages: { a: { run: x } }\n");
    submission.idempotency.principal = "bob".into();
    env.ok(Command::SubmitRun(Box::new(submission)));
    let run = Run::clone(env.run("p-1"));
    assert!(env.state.owner_lacks_only_a_login(&run), "a running task keeps its tracking");
    assert_eq!(env.state.check_may_change_registry(&run, Role::Submitter), Ok(()));
    assert!(env.state.check_may_change_registry(&run, Role::Operator).is_err());
    env.ok(Command::AddModelVersion(Box::new(AddModelVersion {
        project: run.project.clone(),
        model: "m".parse().expect("a name"),
        content: VersionContent { root: runyard_types::Digest::of(b"weights"), bytes: 7, files: 1 },
        source: "models:/m-1".into(),
        notes: Default::default(),
        alias: None,
        principal: "bob".into(),
        task: env.state.tasks.keys().next().cloned(),
    })));
    env.ok(set_user("root", "bob", None, Some(true)));
    assert!(!env.state.owner_lacks_only_a_login(&run));
    env.ok(set_user("root", "bob", None, Some(false)));

    log_in(&mut env, "1", "bob", &["ml"]).expect("a token");
    assert_eq!(check(&env, "bob"), Ok(()));
}

#[test]
fn reencryption_never_restores_a_replaced_client_secret() {
    let secret = |text: &str, key_number| SsoClientSecret {
        ciphertext: Ciphertext(text.into()),
        key_number,
    };
    let mut env = cluster();
    env.ok(set_up(ISSUER, Some(secret("old", 0))));
    let (wrapped_key, principal) = (Ciphertext(vec![1]), "ada".into());
    let rotation = SetEncryptionKey { number: 1, wrapped_key, authorities: None, principal };
    env.ok(Command::SetSealingKey(Box::new(rotation)));
    assert!(env.refused(set_up(ISSUER, Some(secret("late", 0)))).contains("rotated"));

    for text in ["first", "second"] {
        env.ok(change(SsoChange::Reencrypt(secret(text, 1))));
        let stored = &env.state.require_sso().expect("it is set up").settings.client_secret;
        assert_eq!(*stored, Some(secret("first", 1)));
    }
}

#[test]
fn address_and_hosted_domain_give_roles_that_a_group_of_their_name_does_not() {
    let mut env = cluster();
    let grant = |role| Grant { project: None, role };
    let email =
        |role| change(SsoChange::MapEmail { email: "bo@x.example".into(), grant: grant(role) });
    let domain = |role| {
        change(SsoChange::MapHostedDomain { domain: "x.example".into(), grant: grant(role) })
    };
    env.ok(email(Some(Role::Admin)));
    env.ok(domain(Some(Role::Viewer)));
    env.ok(set_up(ISSUER, None));
    assert_eq!(log_in(&mut env, "1", "eve", &["bo@x.example", "x.example"]), None);

    env.ok(Command::RecordSsoLogin(Box::new(RecordSsoLogin {
        issuer: ISSUER.into(),
        subject: "2".into(),
        preferred_name: "bo".into(),
        groups: Default::default(),
        email: Some("bo@x.example".into()),
        hosted_domain: Some("x.example".into()),
        token_id: "login".into(),
        token_hash: Digest::of(b"login"),
    })));
    assert_eq!(role(&env, "login"), Some(Role::Admin));
    env.ok(email(None));
    env.ok(email(Some(Role::Admin)));
    assert_eq!(role(&env, "login"), Some(Role::Viewer), "the address may have a new owner");
    env.ok(domain(None));
    assert!(env.state.tokens["login"].revoked);

    env.state.version = 5;
    assert!(env.state.check_version_allows(&email(None)).is_err());
}

fn mlflow_token(id: &str, parent: &str) -> Command {
    Command::IssueMlflowToken(IssueMlflowToken {
        id: id.into(),
        hash: Digest::of(b"mlflow"),
        project: "vision".parse().expect("a name"),
        ttl: DurationMs(1_000 * HOUR_MS),
        principal: parent.into(),
    })
}

#[test]
fn mlflow_token_is_narrow_and_outlasts_only_a_submitters_login() {
    let mut env = cluster();
    env.ok(map("guests", Some(Role::Viewer)));
    for (group, expected, hours) in [("ops", Role::Submitter, 720), ("guests", Role::Viewer, 1)] {
        let login = log_in(&mut env, group, "bo", &[group]).expect("a token");
        env.ok(mlflow_token(group, &login));
        let token = &env.state.tokens[group];
        let grants = env.state.grants_of(token);
        assert_eq!((grants.everywhere, grants.highest()), (None, Some(expected)));
        let end_ms = env.state.tokens[&login].created_at.0 + hours * HOUR_MS;
        assert_eq!(token.expires_at.map(|at| at.0), Some(end_ms));
        assert!(env.refused(mlflow_token("further", group)).contains("cannot create"));
    }
}

#[test]
fn mlflow_token_survives_further_logins_but_no_revocation() {
    let mut env = cluster();
    let leaked = log_in(&mut env, "1", "bo", &["ml"]).expect("a token");
    let own = log_in(&mut env, "1", "bo", &["ml"]).expect("a token");
    env.ok(mlflow_token("stolen", &leaked));
    env.ok(mlflow_token("laptop", &own));
    env.ok(Command::RevokeToken(RevokeToken { id: leaked, principal: "root".into() }));
    assert!(env.state.tokens["stolen"].revoked);

    for _ in 0..20 {
        log_in(&mut env, "1", "bo", &["ml"]);
    }
    assert!(!env.state.tokens["laptop"].revoked);
    log_in(&mut env, "1", "bo", &[]);
    assert!(env.state.tokens["laptop"].revoked);
}

#[test]
fn browser_sessions_are_bounded_and_end_at_a_restore() {
    let mut env = cluster();
    let open = |number: u8| {
        let (token_id, hash, ttl) = ("root".into(), Digest::of(&[number]), DurationMs(HOUR_MS));
        Command::OpenBrowserSession(OpenBrowserSession { token_id, hash, ttl })
    };
    let count = |state: &State| state.tokens.get("root").expect("a token").sessions.len();
    for number in 0..70 {
        env.ok(open(number));
    }
    env.restart();
    assert_eq!((count(&env.state), env.state.tokens.size()), (64, 1));

    env.pass(HOUR_MS);
    env.ok(open(70));
    assert_eq!(count(&env.state), 1);
    let mut restored = env.state.clone();
    restored.rebootstrap(None);
    assert_eq!(count(&restored), 0);
}
