//! Tokens, known by their hash.

use std::ops::Bound;

use runyard_types::{Digest, DurationMs, TimestampMs};

use crate::command::{BindToken, CreateToken, RaiseTokenAlarm, RevokeToken};
use crate::entity::{JoinBinding, JoinedMember, Token, TokenKind};
use crate::error::CommandError;
use crate::event::EventKind;
use crate::state::{ApplyContext, CommandReply, State};

/// For so long one is remembered that is over: whoever shows it is told why it is refused, and who came in by it.
const EXPIRED_TOKEN_RETENTION: DurationMs = DurationMs(30 * 86_400_000);
/// Tokens that are looked at with each new one.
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

    /// One that opens all that its kind can.
    pub(super) fn new_token(
        &self,
        id: String,
        kind: TokenKind,
        name: String,
        hash: Digest,
        ttl: Option<DurationMs>,
    ) -> Result<Token, CommandError> {
        if self.tokens.contains_key(&id) {
            return Err(CommandError::conflict(format!("there is a token `{id}` already")));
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
            over_at: None,
            is_issued: false,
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
        };
        self.forget_tokens(&id);
        self.tokens.insert_mut(id.clone(), token);
        self.emit(ctx, None, EventKind::TokenCreated { id, kind: kind.to_owned(), principal });
    }

    /// Lets go of some that have been over for long. Ids are random, so that those behind a `new` one are a sample of all: where many
    /// are over, more go than come.
    fn forget_tokens(&mut self, new: &str) {
        if !self.forgets_tokens() {
            return;
        }
        // A clock that was wrong, and is put right, has not ended them all.
        let now = self.clock.newest;
        let is_forgotten = |token: &Token| {
            (token.kind != TokenKind::User || token.is_issued)
                && token
                    .over_since(now)
                    .is_some_and(|since| now.since(since) >= EXPIRED_TOKEN_RETENTION)
        };
        let behind = self.tokens.range::<str, _>((Bound::Excluded(new), Bound::Unbounded));
        let sample = behind.chain(self.tokens.iter()).take(EXPIRY_SCAN_BATCH);
        let over: Vec<String> =
            sample.filter(|(_, token)| is_forgotten(token)).map(|(id, _)| id.clone()).collect();
        for id in over {
            self.tokens.remove_mut(&id);
        }
    }

    /// Makes a change to a token that ends it.
    pub(crate) fn end_token(&mut self, id: &str, end: impl FnOnce(&mut Token)) {
        let now = self.forgets_tokens().then_some(self.clock.newest);
        if let Some(token) = self.tokens.get_mut(id) {
            end(token);
            token.over_at = token.over_at.or(now);
        }
    }

    /// Whether a join token lets somebody in.
    pub(super) fn check_token(
        &self,
        kind: TokenKind,
        id: &str,
        secret_hash: &Digest,
    ) -> Result<(), CommandError> {
        let good = |token: &&Token| {
            token.kind == kind
                && token.hash == *secret_hash
                && token.why_over(self.clock.wall).is_none()
        };
        self.tokens.get(id).filter(good).map(drop).ok_or_else(|| CommandError::Denied {
            what: "the join token is unknown, used, revoked or expired; make a new one with `runyard token create`"
                .to_owned(),
        })
    }

    /// Says what is true of the node that a join token will let in. It comes with the token, before anybody has that.
    pub(crate) fn bind_token(&mut self, command: BindToken) -> Result<CommandReply, CommandError> {
        let BindToken { id, binding } = command;
        let open = self
            .tokens
            .get_mut(&id)
            .filter(|token| token.kind == TokenKind::AgentJoin && !token.used);
        let token =
            open.ok_or_else(|| CommandError::not_found("unused join token of an agent", &id))?;
        token.binding = binding;
        Ok(CommandReply::Done)
    }

    /// It let somebody in, and lets nobody in any more.
    pub(super) fn use_token(&mut self, id: &str, by: JoinedMember) {
        self.end_token(id, |token| (token.used, token.used_by) = (true, Some(by)));
    }

    /// Tells of somebody who has the secret of a join token that is over. Whoever only guesses has none, and makes
    /// no event.
    pub(crate) fn raise_token_alarm(
        &mut self,
        ctx: &mut ApplyContext,
        command: RaiseTokenAlarm,
    ) -> Result<CommandReply, CommandError> {
        let RaiseTokenAlarm { id, secret_hash, asked, address, times } = command;
        let token = self
            .tokens
            .get(&id)
            .filter(|token| token.kind != TokenKind::User && token.hash == secret_hash)
            .ok_or_else(|| CommandError::not_found("join token", &id))?;
        let Some(why) = token.why_over(self.clock.wall) else {
            return Err(CommandError::precondition(format!("the join token `{id}` is good")));
        };
        let (why, first) = (why.to_owned(), token.used_by.clone());
        self.emit(ctx, None, EventKind::TokenAlarm { id, why, first, asked, address, times });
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
        let asker = self.asker(principal);
        if asker.by_token {
            self.check_manages(&asker, token.project.as_ref())?;
            self.check_way_in(&asker, &token.name, |other| other.id != *id)?;
        }
        self.end_token(id, |token| token.revoked = true);
        self.emit(ctx, None, EventKind::TokenRevoked { id: id.clone(), principal: asker.name });
        Ok(CommandReply::Done)
    }
}
