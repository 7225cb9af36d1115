//! Creates, validates, revokes and expires tokens. Only their hashes are stored.

use std::ops::Bound;

use runyard_types::{Digest, DurationMs, POOL_LABEL, TimestampMs};

use crate::command::{BindToken, CreateToken, RaiseTokenAlarm, RevokeToken};
use crate::entity::{JoinBinding, JoinedMember, Token, TokenKind};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, NO_PROJECT, State};

/// How long a used, revoked or expired token is retained, so that a rejection can say why and who
/// joined with it.
const EXPIRED_TOKEN_RETENTION: DurationMs = DurationMs(30 * 86_400_000);
/// Number of tokens checked for removal each time a token is created.
const EXPIRY_SCAN_BATCH: usize = 16;

impl State {
    pub(crate) fn create_token(
        &mut self,
        ctx: &mut ApplyContext,
        command: CreateToken,
    ) -> Result<CommandReply, CommandError> {
        let CreateToken { id, kind, name, hash, ttl, principal } = command;
        let token = self.new_token(id, kind, name, hash, ttl)?;
        if kind == TokenKind::User {
            self.make_admin(&token.name);
        }
        self.put_token(ctx, token, principal);
        Ok(CommandReply::Done)
    }

    /// Builds a token with the full permissions of its kind. Fails if the ID is taken.
    pub(super) fn new_token(
        &self,
        id: String,
        kind: TokenKind,
        name: String,
        hash: Digest,
        ttl: Option<DurationMs>,
    ) -> Result<Token, CommandError> {
        if self.tokens.contains_key(&id) {
            return Err(CommandError::conflict(format!("token `{id}` already exists")));
        }

        let created_at = self.clock.wall;
        let expires_at = ttl.map(|ttl| TimestampMs(created_at.0.saturating_add(ttl.0)));
        Ok(Token {
            id,
            kind,
            name,
            hash,
            created_at,
            expires_at,
            used: false,
            used_by: None,
            revoked: false,
            invalidated_at: None,
            is_issued_on_request: false,
            mlflow_parent: None,
            sessions: Vec::new(),
            role: None,
            project: None,
            binding: JoinBinding::default(),
        })
    }

    pub(super) fn put_token(&mut self, ctx: &mut ApplyContext, token: Token, principal: String) {
        let id = token.id.clone();
        let kind = match token.kind {
            TokenKind::User => "user",
            TokenKind::AgentJoin => "join",
            TokenKind::PeerJoin => "peer join",
            TokenKind::Pool => "pool",
        };

        self.purge_invalid_tokens(&id);
        self.tokens.insert_mut(id.clone(), token);
        self.emit(
            ctx,
            NO_PROJECT,
            EventKind::TokenCreated { id, kind: kind.to_owned(), principal },
        );
    }

    /// Removes the long-invalid tokens among those that follow `new_id` in ID order. IDs are random,
    /// so this is a random sample: when many tokens are invalid, more are removed than added.
    fn purge_invalid_tokens(&mut self, new_id: &str) {
        if !self.version_purges_invalid_tokens() {
            return;
        }

        // Use the unadjusted wall time, so that a clock that jumped ahead and was corrected does not
        // make all tokens look expired.
        let now = self.clock.unadjusted_wall;
        // A user token that came with a data directory must stay, or it would be recreated from it.
        let is_purgeable = |token: &Token| {
            (token.kind != TokenKind::User || token.is_issued_on_request)
                && token
                    .invalid_since(now)
                    .is_some_and(|since| now.since(since) >= EXPIRED_TOKEN_RETENTION)
        };

        let following = self.tokens.range::<str, _>((Bound::Excluded(new_id), Bound::Unbounded));
        let sample = following.chain(self.tokens.iter()).take(EXPIRY_SCAN_BATCH);
        let purgeable: Vec<String> =
            sample.filter(|(_, token)| is_purgeable(token)).map(|(id, _)| id.clone()).collect();
        for id in purgeable {
            self.tokens.remove_mut(&id);
        }
    }

    /// Invalidates a token by applying `mark_invalid` to it, and records when that happened.
    pub(crate) fn invalidate_token(&mut self, id: &str, mark_invalid: impl FnOnce(&mut Token)) {
        let now = self.version_purges_invalid_tokens().then_some(self.clock.unadjusted_wall);
        if let Some(token) = self.tokens.get_mut(id) {
            mark_invalid(token);
            token.invalidated_at = token.invalidated_at.or(now);
        }
    }

    /// Checks that a join token exists, is of the right kind, matches `secret_hash` and is still
    /// valid.
    pub(super) fn check_join_token(
        &self,
        kind: TokenKind,
        id: &str,
        secret_hash: &Digest,
    ) -> Result<(), CommandError> {
        let is_valid = |token: &&Token| {
            token.kind == kind
                && token.hash == *secret_hash
                && token.invalid_reason(self.clock.wall).is_none()
        };
        self.tokens.get(id).filter(is_valid).map(drop).ok_or_else(|| CommandError::Denied {
            what: "the join token is unknown, used, revoked or expired; create a new one with `runyard token \
                 create`"
                .to_owned(),
        })
    }

    /// Applies `BindToken`, which fixes attributes of the node that will join with the token. It is
    /// proposed together with the token, before the token is handed out.
    pub(crate) fn bind_token(&mut self, command: BindToken) -> Result<CommandReply, CommandError> {
        let BindToken { id, binding } = command;
        let unused = self
            .tokens
            .get_mut(&id)
            .filter(|token| token.kind == TokenKind::AgentJoin && !token.used);
        let token =
            unused.ok_or_else(|| CommandError::not_found("unused agent join token", &id))?;
        token.binding = binding;
        Ok(CommandReply::Done)
    }

    /// Marks a single-use join token as used by `member`.
    pub(super) fn mark_join_token_used(&mut self, id: &str, member: JoinedMember) {
        self.invalidate_token(id, |token| {
            token.used = true;
            token.used_by = Some(member);
        });
    }

    /// Applies `RaiseTokenAlarm`: emits an event when a client presents the correct secret of a
    /// join token that is no longer valid. Wrong guesses emit nothing.
    pub(crate) fn raise_token_alarm(
        &mut self,
        ctx: &mut ApplyContext,
        command: RaiseTokenAlarm,
    ) -> Result<CommandReply, CommandError> {
        let RaiseTokenAlarm { id, secret_hash, requested_name, address, times } = command;
        let token = self
            .tokens
            .get(&id)
            .filter(|token| token.kind != TokenKind::User && token.hash == secret_hash)
            .ok_or_else(|| CommandError::not_found("join token", &id))?;
        let Some(reason) = token.invalid_reason(self.clock.wall) else {
            return Err(CommandError::precondition(format!("join token `{id}` is still valid")));
        };

        let event = EventKind::TokenAlarm {
            id,
            why: reason.to_owned(),
            // The member that joined with the token, if any.
            first: token.used_by.clone(),
            asked: requested_name,
            address,
            times,
        };
        self.emit(ctx, NO_PROJECT, event);
        Ok(CommandReply::Done)
    }

    pub(crate) fn revoke_token(
        &mut self,
        ctx: &mut ApplyContext,
        command: &RevokeToken,
    ) -> Result<CommandReply, CommandError> {
        let RevokeToken { id, principal } = command;
        let token = self.tokens.get(id).ok_or_else(|| CommandError::not_found("token", id))?;
        if token.revoked {
            return Ok(CommandReply::Done);
        }

        let requester = self.requester(principal);
        if requester.by_token {
            self.check_requester_is_admin(&requester, token.project.as_ref())?;
            let survives = |other: &Token| other.id != *id;
            self.check_admin_token_remains(&requester, &token.name, survives)?;
        }

        // Revoke the unused join tokens of a pool too, with which its token's holder could still add nodes.
        let pool = (token.kind == TokenKind::Pool).then_some(&token.name);
        let is_of_pool = |it: &&Token| pool.is_some() && it.binding.labels.get(POOL_LABEL) == pool;
        let joins = self.tokens.values().filter(is_of_pool).filter(|it| !it.used);
        for join in Vec::from_iter(joins.map(|it| it.id.clone())) {
            self.invalidate_token(&join, |token| token.revoked = true);
        }

        self.invalidate_token(id, |token| token.revoked = true);
        self.revoke_mlflow_tokens_of(id);
        self.emit(
            ctx,
            NO_PROJECT,
            EventKind::TokenRevoked { id: id.clone(), principal: requester.name },
        );
        Ok(CommandReply::Done)
    }
}
