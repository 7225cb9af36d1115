//! Tests which credentials a restore revokes again.

use runyard_state::entity::Role;
use runyard_state::{CreateToken, EntryTimestamp, Grant, RemoveUser};
use runyard_types::{ProjectName, TimestampMs};

use super::*;

fn apply(state: &mut State, commands: Vec<Command>) {
    for command in commands {
        let at = EntryTimestamp { wall: TimestampMs(7), delta: Default::default() };
        state.apply(1, at, command).outcome.expect("it is accepted");
    }
}

fn admin_token(id: &str, user: &str) -> Command {
    let (hash, principal) = (digest(id), "test".into());
    let (id, name) = (id.into(), user.into());
    Command::CreateToken(CreateToken {
        id,
        kind: TokenKind::User,
        name,
        hash,
        ttl: None,
        principal,
    })
}

fn set_user(name: &str, disabled: bool) -> Command {
    let grant = Some(Grant { project: None, role: Some(Role::Viewer) });
    let (name, principal) = (name.into(), "ada".into());
    Command::SetUser(SetUser { name, grant, disabled: Some(disabled), principal })
}

fn change_key(name: &str, is_added: bool) -> Command {
    let (hash, name) = (digest(name), name.parse().expect("a name"));
    let change = if is_added {
        ApiKeyChange::Add { name, hash, rate: None, before_deploy: false }
    } else {
        ApiKeyChange::Remove { name }
    };
    let project = ProjectName::default_project();
    Command::ChangeProjectKeys(ChangeProjectKeys { project, change, principal: "ada".into() })
}

fn backup() -> State {
    let mut state = State::default();
    state.version = runyard_state::STATE_VERSION;
    let tokens = [("kept", "ada"), ("leaked", "ada"), ("old", INITIAL_ADMIN)];
    apply(&mut state, tokens.map(|(id, user)| admin_token(id, user)).into());
    apply(&mut state, ["ann", "bob", "eve"].map(|name| set_user(name, false)).into());
    apply(&mut state, vec![change_key("web", true), change_key("batch", true)]);
    state
}

#[test]
fn restore_ends_what_was_revoked_later_and_keeps_its_own_admin() {
    let mut restored = backup();
    let mut lost = restored.clone();
    let changes = vec![
        Command::RevokeToken(RevokeToken { id: "leaked".into(), principal: "ada".into() }),
        Command::RemoveUser(RemoveUser { name: "eve".into(), principal: "ada".into() }),
        set_user("bob", true),
        set_user(INITIAL_ADMIN, true),
        change_key("batch", false),
    ];
    apply(&mut lost, changes);
    let record = CredentialRecord::new(&lost, 1, 20);
    assert!(lost_revocations(&restored, 21, Some(&record), "new").is_empty(), "it is older");

    apply(&mut restored, vec![admin_token("new", INITIAL_ADMIN)]);
    let commands = lost_revocations(&restored, 10, Some(&record), "new");
    apply(&mut restored, commands);

    let tokens = Vec::from_iter(user_tokens(&restored).map(|token| token.id.as_str()));
    assert_eq!(tokens, ["kept", "new"]);
    let enabled = restored.users.values().filter(|user| !user.disabled);
    assert_eq!(Vec::from_iter(enabled.map(|user| user.name.as_str())), ["ada", "admin", "ann"]);
    let project = ProjectName::default_project();
    let keys = Vec::from_iter(restored.project_keys(&project).map(|(name, _)| name.to_string()));
    assert_eq!(keys, ["web"]);
}

#[test]
fn key_that_an_older_backup_lacks_survives_the_restore_of_a_newer_one() {
    let dir = tempfile::tempdir().expect("a folder");
    let files = StoreFiles::folder(dir.path());
    assert!(CredentialRecord::load(&files).expect("read").is_none());
    let older = backup();
    let mut newer = older.clone();
    apply(&mut newer, vec![change_key("late", true)]);

    CredentialRecord::new(&newer, 1, 20).save_forgotten(&files, &older, 100).expect("saved");
    CredentialRecord::new(&older, 100, 101).save(&files).expect("saved");

    let record = CredentialRecord::load(&files).expect("read").expect("a record");
    assert!(lost_revocations(&newer, 20, Some(&record), "new").is_empty());
}
