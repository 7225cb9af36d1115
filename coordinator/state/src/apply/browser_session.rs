//! Opens and ends the sessions of browsers, which are stored in their token's record.

use runyard_types::TimestampMs;

use crate::command::{EndBrowserSession, OpenBrowserSession};
use crate::entity::{BrowserSession, TokenKind};
use crate::error::CommandError;
use crate::state::{CommandReply, State};

/// Maximum number of sessions of one token. A further login ends the oldest.
const SESSIONS_PER_TOKEN_MAX: usize = 64;

impl State {
    /// Applies `OpenBrowserSession`. Each request checks the token's own validity, as well as the session's.
    pub(crate) fn open_browser_session(
        &mut self,
        command: &OpenBrowserSession,
    ) -> Result<CommandReply, CommandError> {
        let OpenBrowserSession { token_id, hash, ttl } = command;
        let now = self.clock.wall;
        let token = self.tokens.get_mut(token_id).filter(|token| token.kind == TokenKind::User);
        let token = token.ok_or_else(|| CommandError::not_found("user token", token_id))?;

        token.sessions.retain(|session| session.expires_at > now);
        if token.sessions.len() >= SESSIONS_PER_TOKEN_MAX {
            token.sessions.remove(0);
        }
        let expires_at = TimestampMs(now.0.saturating_add(ttl.0));
        token.sessions.push(BrowserSession { hash: *hash, expires_at });
        Ok(CommandReply::Done)
    }

    pub(crate) fn end_browser_session(&mut self, command: &EndBrowserSession) -> CommandReply {
        if let Some(token) = self.tokens.get_mut(&command.token_id) {
            token.sessions.retain(|session| session.hash != command.hash);
        }
        CommandReply::Done
    }

    pub(crate) fn end_all_browser_sessions(&mut self) {
        for id in Vec::from_iter(self.tokens.keys().cloned()) {
            if let Some(token) = self.tokens.get_mut(&id) {
                token.sessions.clear();
            }
        }
    }
}
