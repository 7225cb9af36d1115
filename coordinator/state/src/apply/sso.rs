//! Changes single sign-on, and turns logins into users and expiring tokens.
//!
//! The provider can take a group away at any time, and the cluster learns of it only at a login.
//! So a login's rights end with its token, runs and MLflow tokens act on its roles for a limited time, and
//! its user never counts as the cluster's last admin.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use runyard_types::FrozenText::LoginCannotCreateTokens;
use runyard_types::{Name, TimestampMs};

use crate::command::{ChangeSso, Grant, RecordSsoLogin, SsoChange};
use crate::entity::{Grants, Sso, SsoAccount, SsoClientSecret, Token, TokenKind, User};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

/// Maximum number of mappings of one kind.
const MAPPINGS_MAX: usize = 1_000;
/// Maximum number of logins of one user. A further login ends the oldest.
const LOGINS_PER_USER_MAX: usize = 16;
/// Leaves room for a number within the length of a name.
const NAME_CHARS_MAX: usize = 48;
/// The user of a data directory's token, which becomes an admin, and the principal of automatic actions.
const RESERVED_NAMES: [&str; 2] = ["admin", "coordinator"];
/// The principal in the events of a login.
const LOGIN_PRINCIPAL: &str = "single sign-on";

impl State {
    /// Returns the cluster's single sign-on.
    ///
    /// # Errors
    /// Fails if it is not set up.
    pub fn require_sso(&self) -> Result<&Sso, CommandError> {
        self.sso.as_deref().ok_or_else(|| {
            CommandError::precondition(
                "single sign-on is not set up; an admin can do so with `runyard sso set --issuer URL --client-id ID`",
            )
        })
    }

    /// Returns the user who has this identity at a provider.
    pub fn sso_user(&self, issuer: &str, subject: &str) -> Option<&User> {
        self.users.values().find(|user| {
            user.sso.as_ref().is_some_and(|it| it.issuer == issuer && it.subject == subject)
        })
    }

    /// Returns whether a user comes from single sign-on. All tokens of such a user come from logins.
    pub fn is_sso_user(&self, name: &str) -> bool {
        self.users.get(name).is_some_and(|user| user.sso.is_some())
    }

    /// Returns whether a user comes from single sign-on and has no valid login, and so may have left.
    pub fn is_logged_out(&self, name: &str, now: TimestampMs) -> bool {
        let is_login = |it: &Token| !it.is_mlflow_only() && it.invalid_reason(now).is_none();
        self.is_sso_user(name) && !self.tokens_of(name).any(is_login)
    }

    pub(crate) fn change_sso(
        &mut self,
        ctx: &mut ApplyContext,
        command: ChangeSso,
    ) -> Result<CommandReply, CommandError> {
        let requester = self.requester(&command.principal);
        if !matches!(command.change, SsoChange::Reencrypt(_)) {
            self.check_requester_is_admin(&requester, NO_PROJECT)?;
        }

        let (sso, change) = match command.change {
            SsoChange::Reencrypt(secret) => return self.reencrypt_client_secret(secret),
            SsoChange::Set(settings) => {
                if let Some(secret) = &settings.client_secret {
                    self.check_current_encryption_key(secret.key_number)?;
                }
                let change = format!("set up for {}", settings.issuer);
                let sso = match self.sso.as_deref() {
                    Some(sso) => Sso { settings: *settings, ..sso.clone() },
                    None => Sso::new(*settings),
                };
                (Some(sso), change)
            }
            SsoChange::MapGroup { group, grant } => {
                let mut sso = self.require_sso()?.clone();
                let change = map_role(&mut sso.groups, GROUP, group, grant)?;
                (Some(sso), change)
            }
            SsoChange::MapEmail { email, grant } => {
                let mut sso = self.require_sso()?.clone();
                let change = map_role(&mut sso.emails, EMAIL, email, grant)?;
                (Some(sso), change)
            }
            SsoChange::MapHostedDomain { domain, grant } => {
                let mut sso = self.require_sso()?.clone();
                let change = map_role(&mut sso.hosted_domains, HOSTED_DOMAIN, domain, grant)?;
                (Some(sso), change)
            }
            SsoChange::Remove => {
                self.require_sso()?;
                (None, "turned off".to_owned())
            }
        };

        self.sso = sso.map(Arc::new);
        let principal = requester.name;
        self.emit(ctx, NO_PROJECT, EventKind::SsoChanged { change, principal: principal.clone() });
        let users = Vec::from_iter(self.users.values().filter(|it| it.sso.is_some()).cloned());
        for user in users {
            self.put_sso_user(ctx, user, &principal);
        }
        Ok(CommandReply::Done)
    }

    fn reencrypt_client_secret(
        &mut self,
        secret: SsoClientSecret,
    ) -> Result<CommandReply, CommandError> {
        self.check_current_encryption_key(secret.key_number)?;
        let mut sso = self.require_sso()?.clone();

        // A secret that was set in the meantime has the current key, and must not be overwritten.
        let outdated = sso.settings.client_secret.take();
        if outdated.is_some_and(|outdated| outdated.key_number < secret.key_number) {
            sso.settings.client_secret = Some(secret);
            self.sso = Some(Arc::new(sso));
        }
        Ok(CommandReply::Done)
    }

    pub(crate) fn record_sso_login(
        &mut self,
        ctx: &mut ApplyContext,
        command: RecordSsoLogin,
    ) -> Result<CommandReply, CommandError> {
        let RecordSsoLogin {
            issuer,
            subject,
            preferred_name,
            groups,
            email,
            hosted_domain,
            token_id,
            token_hash,
        } = command;
        let sso = self.require_sso()?;
        if sso.settings.issuer != issuer {
            return Err(CommandError::conflict("the identity provider was changed; log in again"));
        }

        let last_login_at = self.clock.wall;
        let account = SsoAccount { issuer, subject, groups, email, hosted_domain, last_login_at };
        let has_role = sso.grants_of(&account).highest().is_some();
        let mut user = match self.sso_user(&account.issuer, &account.subject) {
            Some(user) => user.clone(),
            None if has_role => User::new(self.unused_user_name(&preferred_name), self.clock.wall),
            None => return Ok(CommandReply::Done),
        };
        let (name, ttl) = (user.name.clone(), Some(sso.settings.login_ttl));
        let token = self.new_token(token_id, TokenKind::User, name, token_hash, ttl)?;

        let is_admitted = has_role && !user.disabled;
        user.sso = Some(account);
        self.put_sso_user(ctx, user, LOGIN_PRINCIPAL);
        if is_admitted {
            // An earlier user of this name may have left a token that must stay.
            let is_login = |it: &Token| it.is_issued_on_request && !it.is_mlflow_only();
            self.remove_old_tokens(&token.name, LOGINS_PER_USER_MAX, is_login);
            let principal = format!("{} through {LOGIN_PRINCIPAL}", token.name);
            self.put_token(ctx, Token { is_issued_on_request: true, ..token }, principal);
        }
        Ok(CommandReply::Done)
    }

    /// Stores a user with the roles that the mappings give. Without any, the user's logins end.
    fn put_sso_user(&mut self, ctx: &mut ApplyContext, mut user: User, principal: &str) {
        let Some(account) = &mut user.sso else { return };
        let sso = self.sso.as_deref().filter(|sso| sso.settings.issuer == account.issuer);
        account.retain_mapped(sso);
        let grants = sso.map(|sso| sso.grants_of(account)).unwrap_or_default();

        if grants != user.grants {
            let (name, principal) = (user.name.clone(), principal.to_owned());
            if grants.highest().is_none() {
                for id in Vec::from_iter(self.tokens_of(&name).map(|token| token.id.clone())) {
                    self.invalidate_token(&id, |token| token.revoked = true);
                }
            }
            let change = describe_grants(&grants);
            self.emit(ctx, NO_PROJECT, EventKind::UserChanged { name, change, principal });
        }
        self.users.insert_mut(user.name.clone(), User { grants, ..user });
    }

    fn tokens_of<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Token> {
        self.tokens.values().filter(move |it| it.kind == TokenKind::User && it.name == name)
    }

    /// Removes the user's ended tokens of one kind, and the oldest others, so that one more is within `limit`.
    pub(super) fn remove_old_tokens(
        &mut self,
        name: &str,
        limit: usize,
        is_of_kind: fn(&Token) -> bool,
    ) {
        let mut tokens = Vec::from_iter(self.tokens_of(name).filter(|it| is_of_kind(it)));
        tokens.sort_by_key(|token| std::cmp::Reverse(token.created_at));
        let (valid, ended): (Vec<&Token>, Vec<&Token>) =
            tokens.into_iter().partition(|token| token.invalid_reason(self.clock.wall).is_none());

        let removed = valid.into_iter().skip(limit - 1).chain(ended);
        for id in Vec::from_iter(removed.map(|token| token.id.clone())) {
            self.tokens.remove_mut(&id);
        }
    }

    /// Returns a valid name like `preferred` that identifies nobody yet.
    fn unused_user_name(&self, preferred: &str) -> String {
        let allowed = preferred.chars().take(NAME_CHARS_MAX).map(|character| match character {
            '.' | '_' => character,
            _ if character.is_ascii_alphanumeric() => character.to_ascii_lowercase(),
            _ => '-',
        });
        let allowed = String::from_iter(allowed);
        let stem = allowed.trim_matches(['.', '_', '-']);
        let stem = if Name::new(stem).is_ok() { stem } else { "user" };

        // Commands name their caller by a user's name or by a token's ID.
        let is_taken = |name: &str| {
            self.users.contains_key(name)
                || self.tokens.contains_key(name)
                || RESERVED_NAMES.contains(&name)
        };
        let (mut name, mut number) = (stem.to_owned(), 1);
        while is_taken(&name) {
            number += 1;
            name = format!("{stem}-{number}");
        }
        name
    }

    /// Checks that a token that `requester` creates for `owner` keeps no login's rights alive. A short
    /// expiry would not do, because that token could create further ones.
    pub(super) fn check_token_outlasts_no_login(
        &self,
        requester: &str,
        owner: &str,
    ) -> Result<(), CommandError> {
        if self.is_sso_user(requester) {
            return Err(CommandError::precondition(format!(
                "a login by single sign-on {LoginCannotCreateTokens}, which could outlast it; use the token of an \
                 admin who was created by hand"
            )));
        }
        if self.is_sso_user(owner) {
            return Err(CommandError::precondition(format!(
                "{owner} logs in with single sign-on, and gets tokens only from `runyard login`; for a script, \
                 create another user with `runyard user set NAME`"
            )));
        }
        Ok(())
    }
}

/// How messages name a kind of mapping.
struct MappingWords {
    singular: &'static str,
    plural: &'static str,
    /// The argument of `runyard sso map`.
    argument: &'static str,
}

const GROUP: MappingWords = MappingWords { singular: "group", plural: "groups", argument: "GROUP" };
const EMAIL: MappingWords =
    MappingWords { singular: "address", plural: "addresses", argument: "--email ADDRESS" };
const HOSTED_DOMAIN: MappingWords = MappingWords {
    singular: "hosted domain",
    plural: "hosted domains",
    argument: "--hosted-domain DOMAIN",
};

/// Grants a role to `name`, or takes it away, and describes the change.
fn map_role(
    mappings: &mut BTreeMap<String, Grants>,
    words: MappingWords,
    name: String,
    grant: Grant,
) -> Result<String, CommandError> {
    let MappingWords { singular, plural, argument } = words;
    let mut grants = mappings.remove(&name).unwrap_or_default();
    let previous_role = match (grant.project, grant.role) {
        (Some(project), Some(role)) => grants.projects.insert(project, role),
        (Some(project), None) => grants.projects.remove(&project),
        (None, role) => std::mem::replace(&mut grants.everywhere, role),
    };
    if grant.role.is_none() && previous_role.is_none() {
        return Err(CommandError::precondition(format!(
            "{singular} {name:?} has no role there; `runyard sso get` lists the {plural} and their roles"
        )));
    }

    let change = format!("{singular} {name:?}: {}", describe_grants(&grants));
    if grants.highest().is_some() {
        mappings.insert(name, grants);
    }
    if mappings.len() > MAPPINGS_MAX {
        let what = format!(
            "at most {MAPPINGS_MAX} {plural} can be mapped; remove one with `runyard sso map {argument} --role none`"
        );
        return Err(CommandError::Exhausted { what });
    }
    Ok(change)
}

fn describe_grants(grants: &Grants) -> String {
    let everywhere = grants.everywhere.map(|role| format!("{} in all projects", role.as_str()));
    let projects = grants.projects.iter();
    let projects = projects.map(|(name, role)| format!("{} in project {name}", role.as_str()));
    let roles = Vec::from_iter(everywhere.into_iter().chain(projects));
    if roles.is_empty() { "no role".to_owned() } else { roles.join(", ") }
}

/// Checks that each identity has one user, and that no login is valid for ever.
pub(super) fn check_sso_users(state: &State, mut violation: impl FnMut(String)) {
    let mut identities = BTreeSet::new();
    for user in state.users.values() {
        let Some(account) = &user.sso else { continue };
        if !identities.insert((&account.issuer, &account.subject)) {
            violation(format!("user {} has the identity of another user", user.name));
        }
        if state.tokens_of(&user.name).any(|token| !token.revoked && token.expires_at.is_none()) {
            violation(format!("user {} has a login that never expires", user.name));
        }
    }
}
