//! Tests users, their roles and the permissions of their tokens.

use runyard_state::entity::{Grants, Role, TokenKind};
use runyard_state::{
    Command, CommandError, CreateToken, Grant, IssueToken, RemoveUser, RevokeToken, SetUser, State,
};
use runyard_types::{Digest, DurationMs, ProjectName, decode, encode};

use super::common::TestEnv;

fn project(name: &str) -> ProjectName {
    name.parse().expect("a name")
}

/// Builds a token the way `server init` creates the first one, which is also how all tokens were
/// created before there were users.
fn first(id: &str, name: &str) -> Command {
    Command::CreateToken(CreateToken {
        id: id.into(),
        kind: TokenKind::User,
        name: name.into(),
        hash: Digest::of(id.as_bytes()),
        ttl: None,
        principal: "server init".into(),
    })
}

fn set(by: &str, name: &str, place: &str, role: Option<Role>) -> Command {
    let project = (!place.is_empty()).then(|| project(place));
    let grant = Some(Grant { project, role });
    Command::SetUser(SetUser { name: name.into(), grant, disabled: None, principal: by.into() })
}

fn disable(by: &str, name: &str, disabled: bool) -> Command {
    let (name, disabled) = (name.into(), Some(disabled));
    Command::SetUser(SetUser { name, grant: None, disabled, principal: by.into() })
}

fn remove(by: &str, name: &str) -> Command {
    Command::RemoveUser(RemoveUser { name: name.into(), principal: by.into() })
}

fn issue(by: &str, user: &str, id: &str, role: Option<Role>, place: &str) -> Command {
    Command::IssueToken(IssueToken {
        id: id.into(),
        user: user.into(),
        hash: Digest::of(id.as_bytes()),
        role,
        project: (!place.is_empty()).then(|| project(place)),
        ttl: None,
        principal: by.into(),
    })
}

fn opens(env: &TestEnv, id: &str, place: &str) -> Option<Role> {
    let token = env.state.tokens.get(id).expect("a token");
    env.state.grants_of(token).role_in((!place.is_empty()).then(|| project(place)).as_ref())
}

#[test]
fn a24_token_role_is_minimum_of_user_grants_and_token_scope() {
    let mut env = TestEnv::new();
    env.ok(first("one", "ada"));
    assert_eq!(opens(&env, "one", ""), Some(Role::Admin));
    env.ok(set("ada", "bob", "vision", Some(Role::Operator)));
    env.ok(issue("ada", "bob", "whole", None, ""));
    env.ok(issue("ada", "bob", "ci", Some(Role::Submitter), "vision"));
    env.ok(issue("ada", "bob", "elsewhere", None, "speech"));
    assert_eq!(opens(&env, "whole", "vision"), Some(Role::Operator));
    assert_eq!((opens(&env, "whole", "speech"), opens(&env, "whole", "")), (None, None));
    assert_eq!(opens(&env, "ci", "vision"), Some(Role::Submitter));
    assert_eq!(opens(&env, "elsewhere", "speech"), None);

    // Role changes apply immediately to existing tokens.
    env.ok(set("ada", "bob", "vision", Some(Role::Viewer)));
    env.ok(set("ada", "bob", "speech", Some(Role::Admin)));
    assert_eq!(opens(&env, "ci", "vision"), Some(Role::Viewer));
    assert_eq!(opens(&env, "elsewhere", "speech"), Some(Role::Admin));
    env.ok(disable("ada", "bob", true));
    assert_eq!(opens(&env, "whole", "vision"), None);
    env.ok(disable("ada", "bob", false));
    assert_eq!(opens(&env, "whole", "vision"), Some(Role::Viewer));
    let revoke = RevokeToken { id: "whole".into(), principal: "ada".into() };
    env.ok(Command::RevokeToken(revoke));
    assert_eq!(opens(&env, "whole", "vision"), None);
    env.restart();
    env.check_replay();
}

#[test]
fn a24_user_cannot_grant_or_revoke_beyond_own_permissions() {
    let mut env = TestEnv::new();
    env.ok(first("one", "ada"));
    env.ok(set("ada", "bob", "vision", Some(Role::Admin)));
    env.ok(set("ada", "eve", "", Some(Role::Operator)));
    // Bob may manage the project `vision`, but nothing whose scope extends beyond it.
    env.ok(set("bob", "cy", "vision", Some(Role::Admin)));
    env.ok(issue("bob", "ada", "in-vision", None, "vision"));
    assert_eq!(
        (opens(&env, "in-vision", "vision"), opens(&env, "in-vision", "")),
        (Some(Role::Admin), None)
    );
    for command in [
        set("bob", "bob", "", Some(Role::Admin)),
        set("bob", "bob", "speech", Some(Role::Viewer)),
        set("bob", "ada", "", None),
        issue("bob", "ada", "whole", None, ""),
        issue("bob", "bob", "grows", None, ""),
        disable("bob", "ada", true),
        remove("bob", "cy"),
        set("eve", "eve", "", Some(Role::Admin)),
        set("eve", "eve", "vision", Some(Role::Operator)),
        issue("eve", "eve", "another", None, ""),
        set("nobody", "eve", "", Some(Role::Admin)),
    ] {
        let refusal = env.refusal(command);
        assert!(matches!(refusal, CommandError::Denied { .. }), "{refusal:?}");
    }
    env.ok(disable("ada", "bob", true));
    assert!(matches!(env.refusal(set("bob", "cy", "vision", None)), CommandError::Denied { .. }));
}

#[test]
fn last_admin_cannot_be_removed_disabled_or_demoted() {
    let mut env = TestEnv::new();
    env.ok(first("one", "ada"));
    env.ok(set("ada", "bob", "vision", Some(Role::Admin)));
    for command in [
        set("ada", "ada", "", None),
        set("ada", "ada", "", Some(Role::Operator)),
        disable("ada", "ada", true),
        remove("ada", "ada"),
    ] {
        assert!(env.refused(command).contains("ada is the last admin"));
    }
    env.ok(set("ada", "bob", "", Some(Role::Admin)));
    env.ok(disable("ada", "bob", true));
    assert!(env.refused(remove("ada", "ada")).contains("last admin"), "bob can't stand in for her");
    env.ok(disable("ada", "bob", false));
    env.ok(remove("bob", "ada"));
    assert!(env.refused(remove("bob", "bob")).contains("last admin"));

    // A new user with Ada's name does not inherit her tokens.
    env.ok(set("bob", "ada", "", Some(Role::Admin)));
    assert_eq!(opens(&env, "one", ""), None);
    assert!(env.refused(set("bob", "nobody", "", None)).contains("user `nobody` not found"));
    assert!(env.refused(issue("bob", "nobody", "x", None, "")).contains("user `nobody` not found"));
    env.check_replay();
}

/// If the token were purged, its coordinator would recreate it from the data directory.
#[test]
fn a23_revoked_bootstrap_token_is_never_purged() {
    let mut env = TestEnv::new();
    env.ok(first("one", "ada"));
    // This token is created under a version that did not record its origin.
    env.ok(first("two", "ada"));
    env.finalize();
    env.ok(Command::RevokeToken(RevokeToken { id: "two".into(), principal: "ada".into() }));
    env.pass(400 * 86_400_000);
    env.ok(first("three", "ada"));
    assert!(env.state.tokens.get("two").is_some_and(|token| token.revoked));
}

#[test]
fn issuing_tokens_purges_only_those_invalid_for_a_month() {
    const DAY_MS: u64 = 86_400_000;
    let mut env = TestEnv::new();
    env.finalize();
    env.ok(first("one", "ada"));
    // Use random-looking IDs, as the server does.
    let id = |kind: &str, n: u32| Digest::of(format!("{kind} {n}").as_bytes()).to_string();
    let issue = |id: String, ttl: Option<u64>| {
        Command::IssueToken(IssueToken {
            hash: Digest::of(id.as_bytes()),
            id,
            user: "ada".into(),
            role: None,
            project: None,
            ttl: ttl.map(DurationMs),
            principal: "ada".into(),
        })
    };
    for n in 0..60 {
        env.ok(issue(id("job", n), Some(3_600_000)));
        env.ok(issue(id("good", n), (n % 2 == 0).then_some(365 * DAY_MS)));
        env.ok(issue(id("revoked", n), None));
        let revoke = RevokeToken { id: id("revoked", n), principal: "ada".into() };
        env.ok(Command::RevokeToken(revoke));
    }
    let known = |env: &TestEnv, kind: &str| {
        (0..60).filter(|n| env.state.tokens.contains_key(&id(kind, *n))).count()
    };
    let jobs_of_a_day = |env: &mut TestEnv, day: u32| {
        for n in 0..60 {
            env.ok(issue(id("next", 100 * day + n), Some(3_600_000)));
        }
    };
    env.pass(29 * DAY_MS);
    jobs_of_a_day(&mut env, 29);
    assert_eq!((known(&env, "job"), known(&env, "revoked")), (60, 60), "they may be asked about");
    env.pass(2 * DAY_MS);
    jobs_of_a_day(&mut env, 31);
    let left = known(&env, "job") + known(&env, "revoked");
    assert!(left < 30, "{left} of 120 are left");
    assert_eq!((known(&env, "good"), opens(&env, "one", "")), (60, Some(Role::Admin)));
    env.restart();
    env.check_replay();
}

/// A state that predates users has only tokens, all of which had full access.
#[test]
fn legacy_token_holders_are_migrated_to_admins() {
    let mut env = TestEnv::new();
    env.ok(first("one", "ada"));
    env.ok(first("two", "bob"));
    let mut before = env.state.clone();
    before.users = Default::default();
    let mut old: State = decode("a state", &encode(&before)).expect("it can be read");
    let token = old.tokens.get("two").expect("a token").clone();
    assert_eq!(old.grants_of(&token), Grants::default(), "nobody knows its user");
    old.migrate_legacy_token_holders();
    assert_eq!(old.grants_of(&token), Grants::everywhere(Role::Admin));
    assert_eq!(old, env.state, "as if its log had been applied by this version");
    // The migration runs only once, so a removed user stays removed.
    env.ok(remove("ada", "bob"));
    let removed = env.state.clone();
    env.state.migrate_legacy_token_holders();
    assert_eq!(env.state, removed);
}
