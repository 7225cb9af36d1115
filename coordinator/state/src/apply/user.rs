//! Manages users and their roles, and authorizes changes to users and tokens.

use runyard_types::ProjectName;

use crate::command::{IssueToken, RemoveUser, SetUser};
use crate::entity::{Grants, Role, Token, TokenKind, User};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

/// The scope of a role that is not limited to one project.
const ALL_PROJECTS: Option<&ProjectName> = None;

impl State {
    /// Returns the current permissions of a token: its user's roles, limited to the token's role
    /// and project.
    pub fn grants_of(&self, token: &Token) -> Grants {
        if token.kind != TokenKind::User || token.revoked {
            return Grants::default();
        }

        let user = self.users.get(&token.name).filter(|user| !user.disabled);
        user.map(|user| user.grants.restricted_to(token.role, token.project.as_ref()))
            .unwrap_or_default()
    }

    /// Migrates a state that predates users by creating an admin for each holder of a user token,
    /// because such tokens had full access.
    pub fn migrate_legacy_token_holders(&mut self) {
        if !self.users.is_empty() {
            return;
        }

        let mut tokens: Vec<&Token> =
            self.tokens.values().filter(|token| token.kind == TokenKind::User).collect();
        tokens.sort_by_key(|token| token.created_at);
        let holders: Vec<_> =
            tokens.iter().map(|token| (token.name.clone(), token.created_at)).collect();
        for (name, created_at) in holders {
            if !self.users.contains_key(&name) {
                let grants = Grants::everywhere(Role::Admin);
                let user = User { grants, ..User::new(name.clone(), created_at) };
                self.users.insert_mut(name, user);
            }
        }
    }

    /// Makes `name` an admin of all projects, creating the user if needed. This applies to a
    /// cluster's first token and to all tokens that predate roles.
    pub(super) fn make_admin(&mut self, name: &str) {
        let user = self.users.get(name).cloned();
        let mut user = user.unwrap_or_else(|| User::new(name.to_owned(), self.clock.wall));
        user.grants.everywhere = Some(Role::Admin);
        user.disabled = false;
        self.users.insert_mut(name.to_owned(), user);
    }

    pub(crate) fn set_user(
        &mut self,
        ctx: &mut ApplyContext,
        command: SetUser,
    ) -> Result<CommandReply, CommandError> {
        let SetUser { name, grant, disabled, principal } = command;
        let requester = self.requester(&principal);
        let existing = self.users.get(&name).cloned();
        let is_new = existing.is_none();
        let mut user = existing.unwrap_or_else(|| User::new(name.clone(), self.clock.wall));
        let mut changes = Vec::new();

        if let Some(grant) = grant {
            self.check_requester_is_admin(&requester, grant.project.as_ref())?;
            if is_new && grant.role.is_none() {
                return Err(CommandError::not_found("user", &name));
            }
            if user.sso.is_some() {
                return Err(CommandError::precondition(format!(
                    "{name} logs in with single sign-on, and has the roles of their groups; change those at the \
                     identity provider or with `runyard sso map`, or disable the user"
                )));
            }
            let (previous_role, scope) = match &grant.project {
                Some(project) => {
                    let replaced = match grant.role {
                        Some(role) => user.grants.projects.insert(project.clone(), role),
                        None => user.grants.projects.remove(project),
                    };
                    (replaced, format!("in project {project}"))
                }
                None => {
                    let replaced = std::mem::replace(&mut user.grants.everywhere, grant.role);
                    (replaced, "in all projects".to_owned())
                }
            };
            match grant.role {
                role if role == previous_role => {}
                Some(role) => changes.push(format!("{} {scope}", role.as_str())),
                None => changes.push(format!("no role {scope}")),
            }
        } else {
            self.check_requester_is_admin(&requester, ALL_PROJECTS)?;
        }

        // Disabling a user affects all projects. Check even if nothing changes, so that an
        // unauthorized caller cannot learn the current value.
        if disabled.is_some() {
            self.check_requester_is_admin(&requester, ALL_PROJECTS)?;
        }
        if let Some(disabled) = disabled.filter(|disabled| *disabled != user.disabled) {
            user.disabled = disabled;
            changes.push(if disabled { "disabled" } else { "enabled" }.to_owned());
        }

        if changes.is_empty() && !is_new {
            return Ok(CommandReply::Done);
        }
        if !user.is_admin() {
            self.check_not_last_admin(&name)?;
            self.check_admin_token_remains(&requester, &name, |token| token.name != name)?;
        }

        self.users.insert_mut(name.clone(), user);
        let change = changes.join(", ");
        self.emit(
            ctx,
            NO_PROJECT,
            EventKind::UserChanged { name, change, principal: requester.name },
        );
        Ok(CommandReply::Done)
    }

    pub(crate) fn remove_user(
        &mut self,
        ctx: &mut ApplyContext,
        command: RemoveUser,
    ) -> Result<CommandReply, CommandError> {
        let RemoveUser { name, principal } = command;
        let requester = self.requester(&principal);
        self.check_requester_is_admin(&requester, ALL_PROJECTS)?;
        if !self.users.contains_key(&name) {
            return Err(CommandError::not_found("user", &name));
        }
        self.check_not_last_admin(&name)?;
        self.check_admin_token_remains(&requester, &name, |token| token.name != name)?;

        self.users.remove_mut(&name);
        // Revoke the user's tokens, so that a later user with the same name does not inherit them.
        let belongs_to_user = |token: &&Token| token.kind == TokenKind::User && token.name == name;
        let ids: Vec<String> =
            self.tokens.values().filter(belongs_to_user).map(|token| token.id.clone()).collect();
        for id in ids {
            self.invalidate_token(&id, |token| token.revoked = true);
        }

        self.emit(ctx, NO_PROJECT, EventKind::UserRemoved { name, principal: requester.name });
        Ok(CommandReply::Done)
    }

    pub(crate) fn issue_token(
        &mut self,
        ctx: &mut ApplyContext,
        command: IssueToken,
    ) -> Result<CommandReply, CommandError> {
        let IssueToken { id, user, hash, role, project, ttl, principal } = command;
        let requester = self.requester(&principal);
        // Require admin rights over the token's whole scope. Otherwise a project admin could
        // impersonate any user elsewhere.
        self.check_requester_is_admin(&requester, project.as_ref())?;
        let owner = self.users.get(&user).ok_or_else(|| CommandError::not_found("user", &user))?;
        check_may_issue_token_for(&requester, owner, project.as_ref())?;
        self.check_token_outlasts_no_login(&requester.name, &user)?;

        let token = self.new_token(id, TokenKind::User, user, hash, ttl)?;
        // The flag lets the token be purged once invalid, and older state versions do not store it.
        let is_issued = self.version_purges_invalid_tokens();
        self.put_token(
            ctx,
            Token { role, project, is_issued_on_request: is_issued, ..token },
            requester.name,
        );
        Ok(CommandReply::Done)
    }

    /// Resolves the `principal` of a command about users or tokens.
    ///
    /// The server normally identifies callers by the ID of the token that they presented, so that
    /// only this token's permissions count, even if its user has more. `RemoveUser` and older log
    /// entries contain user names instead, which are resolved to the user's roles.
    pub(super) fn requester(&self, principal: &str) -> Requester {
        if let Some(token) = self.tokens.get(principal) {
            let grants = self.grants_of(token);
            return Requester { name: token.name.clone(), grants, by_token: true };
        }

        let user = self.users.get(principal).filter(|user| !user.disabled);
        let grants = user.map(|user| user.grants.clone()).unwrap_or_default();
        Requester { name: principal.to_owned(), grants, by_token: false }
    }

    /// Checks that the requester is an admin of `project`, or of all projects if `None`. No caller
    /// may grant or revoke more than it holds, and its roles may have changed since the request was
    /// authorized.
    pub(super) fn check_requester_is_admin(
        &self,
        requester: &Requester,
        project: Option<&ProjectName>,
    ) -> Result<(), CommandError> {
        if requester.grants.role_in(project) == Some(Role::Admin) {
            return Ok(());
        }

        let scope = project.map_or_else(
            || "of all projects".to_owned(),
            |project| format!("of project {project}"),
        );
        let qualifier = if requester.by_token { " with this token" } else { " any more" };
        Err(CommandError::Denied {
            what: format!("{} is not an admin {scope}{qualifier}", requester.name),
        })
    }

    /// Checks that a change to `user` leaves at least one valid token with admin rights over all
    /// projects. `survives` returns whether a token survives the change.
    pub(super) fn check_admin_token_remains(
        &self,
        requester: &Requester,
        user: &str,
        survives: impl Fn(&Token) -> bool,
    ) -> Result<(), CommandError> {
        // A requester identified by name still has a token, and keeps it unless the change is about
        // that requester. A login by single sign-on does not count.
        if !requester.by_token && requester.name != user && !self.is_sso_user(&requester.name) {
            return Ok(());
        }

        let is_cluster_admin = |token: &&Token| {
            token.expires_at.is_none_or(|at| at > self.clock.wall)
                && !self.is_sso_user(&token.name)
                && self.grants_of(token).role_in(ALL_PROJECTS) == Some(Role::Admin)
        };
        let (remaining, lost): (Vec<&Token>, Vec<&Token>) =
            self.tokens.values().filter(is_cluster_admin).partition(|token| survives(token));
        if lost.is_empty() || !remaining.is_empty() {
            return Ok(());
        }

        Err(CommandError::precondition(
            "this would remove the last token with admin rights over all projects; first create one for a \
             remaining admin with `runyard token create user NAME`",
        ))
    }

    fn check_not_last_admin(&self, name: &str) -> Result<(), CommandError> {
        let is_admin = self.users.get(name).is_some_and(User::is_admin);
        let can_take_over =
            |user: &User| user.name != name && user.is_admin() && user.sso.is_none();
        if is_admin && !self.users.values().any(can_take_over) {
            let besides =
                if self.sso.is_some() { " who does not depend on single sign-on" } else { "" };
            return Err(CommandError::precondition(format!(
                "{name} is the last admin of all projects{besides}; first add another with `runyard user set NAME \
                 --role admin --all-projects`"
            )));
        }
        Ok(())
    }
}

/// The caller that requests a change to users or tokens.
pub(super) struct Requester {
    pub(super) name: String,
    grants: Grants,
    /// Whether the caller was identified by token ID rather than by user name.
    pub(super) by_token: bool,
}

/// Checks that the requester may issue a token for `user`. A token acts in its user's name, so a
/// project admin may issue tokens only for themselves and for users with no roles outside that
/// project.
fn check_may_issue_token_for(
    requester: &Requester,
    user: &User,
    project: Option<&ProjectName>,
) -> Result<(), CommandError> {
    let is_limited_to_project = |grants: &Grants| {
        grants.everywhere.is_none()
            && grants.projects.keys().all(|granted| Some(granted) == project)
    };
    if !requester.by_token
        || requester.grants.role_in(ALL_PROJECTS) == Some(Role::Admin)
        || requester.name == user.name
        || is_limited_to_project(&user.grants)
    {
        return Ok(());
    }

    Err(CommandError::Denied {
        what: format!(
            "{} has roles outside this project, so only an admin of all projects can create the token",
            user.name
        ),
    })
}

/// Checks the user invariants: there is an admin of all projects, and every unrevoked user token
/// belongs to an existing user.
pub(crate) fn check_users(state: &State, mut violation: impl FnMut(String)) {
    super::sso::check_sso_users(state, &mut violation);
    if !state.users.is_empty() && !state.users.values().any(User::is_admin) {
        violation("no user is an admin of all projects".to_owned());
    }
    for (name, user) in state.users.iter() {
        if user.name != *name {
            violation(format!("user {} is stored under the name {name}", user.name));
        }
    }
    for token in state.tokens.values() {
        if token.kind == TokenKind::User && !token.revoked && !state.users.contains_key(&token.name)
        {
            violation(format!(
                "token {} is not revoked, but its user {} does not exist",
                token.id, token.name
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use runyard_types::{Digest, DurationMs, TimestampMs};

    use super::*;
    use crate::clock::EntryTimestamp;
    use crate::command::{Command, CreateToken, Grant, RevokeToken};

    /// A state whose commands identify callers by token ID, as the server does.
    struct UserFixture {
        state: State,
        index: u64,
    }

    impl UserFixture {
        /// Creates `ada`, admin of all projects with token `ada-1`, and `bob`, admin of `vision`
        /// with token `bob-1`.
        fn new() -> Self {
            let mut world = Self { state: State::default(), index: 0 };
            let first = CreateToken {
                id: "ada-1".into(),
                kind: TokenKind::User,
                name: "ada".into(),
                hash: Digest::of(b"ada"),
                ttl: None,
                principal: "server init".into(),
            };
            world.ok(Command::CreateToken(first));
            world.ok(set("ada-1", "bob", Some("vision"), Some(Role::Admin), None));
            world.ok(issue("ada-1", "bob", "bob-1", None));
            world
        }

        fn apply(&mut self, command: Command) -> Result<CommandReply, CommandError> {
            self.index += 1;
            let at = EntryTimestamp { wall: TimestampMs(self.index), ..EntryTimestamp::default() };
            self.state.apply(self.index, at, command).outcome
        }

        fn ok(&mut self, command: Command) {
            let shown = format!("{command:?}");
            self.apply(command).unwrap_or_else(|refusal| panic!("{shown}: {refusal}"));
        }

        fn denied(&mut self, command: Command) -> String {
            let shown = format!("{command:?}");
            match self.apply(command) {
                Err(CommandError::Denied { what }) => what,
                other => panic!("{shown}: {other:?}"),
            }
        }

        fn kept(&mut self, command: Command) {
            let shown = format!("{command:?}");
            match self.apply(command) {
                Err(CommandError::Precondition { what }) => {
                    assert!(what.contains("the last"), "{what}")
                }
                other => panic!("{shown}: {other:?}"),
            }
        }
    }

    fn project(name: &str) -> ProjectName {
        name.parse().expect("a name")
    }

    fn set(
        by: &str,
        name: &str,
        place: Option<&str>,
        role: Option<Role>,
        disabled: Option<bool>,
    ) -> Command {
        let grant = role.map(|role| Grant { project: place.map(project), role: Some(role) });
        Command::SetUser(SetUser { name: name.into(), grant, disabled, principal: by.into() })
    }

    fn issue(by: &str, user: &str, id: &str, place: Option<&str>) -> Command {
        Command::IssueToken(issued(by, user, id, place))
    }

    fn issued(by: &str, user: &str, id: &str, place: Option<&str>) -> IssueToken {
        IssueToken {
            id: id.into(),
            user: user.into(),
            hash: Digest::of(id.as_bytes()),
            role: None,
            project: place.map(project),
            ttl: None,
            principal: by.into(),
        }
    }

    fn revoke(by: &str, id: &str) -> Command {
        Command::RevokeToken(RevokeToken { id: id.into(), principal: by.into() })
    }

    #[test]
    fn a24_authorization_uses_presented_tokens_scope_not_its_users_roles() {
        let mut world = UserFixture::new();
        // Ada has full rights, but her CI token for one project does not.
        world.ok(issue("ada-1", "ada", "ci", Some("vision")));
        for disabled in [true, false] {
            world.denied(set("ci", "bob", None, None, Some(disabled)));
            // Combining the change with a role grant that the token may make does not help either.
            let both = set("ci", "bob", Some("vision"), Some(Role::Viewer), Some(disabled));
            world.denied(both.clone());
            world.denied(set("bob-1", "ada", Some("vision"), Some(Role::Viewer), Some(disabled)));
        }
        world.denied(set("ci", "bob", None, Some(Role::Admin), None));
        world.denied(issue("ci", "ada", "more", None));
        world.denied(revoke("ci", "ada-1"));
        world.ok(set("ci", "bob", Some("vision"), Some(Role::Operator), None));
        let event = world.state.events.iter().next_back().expect("an event");
        assert!(format!("{event:?}").contains("ada"), "events have names: {event:?}");
        world.ok(revoke("ada-1", "ci"));
        world.denied(set("ci", "bob", Some("vision"), Some(Role::Admin), None));
    }

    #[test]
    fn a24_project_admin_issues_tokens_only_to_users_confined_to_that_project() {
        let mut world = UserFixture::new();
        world.ok(set("bob-1", "cy", Some("vision"), Some(Role::Submitter), None));
        world.ok(set("ada-1", "eve", Some("speech"), Some(Role::Viewer), None));
        for user in ["ada", "eve"] {
            let denied = world.denied(issue("bob-1", user, "x", Some("vision")));
            assert!(denied.contains("outside this project"), "{denied}");
        }
        world.ok(issue("bob-1", "cy", "cy-1", Some("vision")));
        world.ok(issue("bob-1", "bob", "bob-2", Some("vision")));
        world.ok(set("ada-1", "bob", Some("speech"), Some(Role::Viewer), None));
        world.ok(issue("bob-1", "bob", "bob-3", Some("vision")));
        world.ok(issue("ada-1", "eve", "eve-1", Some("vision")));
    }

    #[test]
    fn last_full_admin_token_cannot_be_removed() {
        let mut world = UserFixture::new();
        // An admin with no token, a restricted token or an expired token does not prevent a
        // lockout.
        world.ok(set("ada-1", "eve", None, Some(Role::Admin), None));
        world.ok(issue("ada-1", "eve", "narrow", Some("vision")));
        let low = IssueToken { role: Some(Role::Operator), ..issued("ada-1", "eve", "low", None) };
        world.ok(Command::IssueToken(low));
        let short = IssueToken { ttl: Some(DurationMs(0)), ..issued("ada-1", "eve", "over", None) };
        world.ok(Command::IssueToken(short));
        let remove = |by: &str, name: &str| {
            Command::RemoveUser(RemoveUser { name: name.into(), principal: by.into() })
        };
        // The last command identifies the caller by user name, as the server does when removing a
        // user.
        for command in [
            revoke("ada-1", "ada-1"),
            set("ada-1", "ada", None, Some(Role::Viewer), None),
            set("ada-1", "ada", None, None, Some(true)),
            remove("ada-1", "ada"),
            remove("ada", "ada"),
        ] {
            world.kept(command);
        }
        world.ok(issue("ada-1", "eve", "whole", None));
        world.ok(revoke("ada-1", "ada-1"));
        world.kept(revoke("whole", "whole"));
        world.ok(remove("whole", "ada"));
    }
}
