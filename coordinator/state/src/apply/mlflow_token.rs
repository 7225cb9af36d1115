//! Issues the tokens that users create for their own MLflow clients.
//!
//! A training job cannot log in again, so a submitter's token can outlast a login by single sign-on. It
//! lasts no longer than that user's runs, which can call MLflow too, act on the roles of the login.

use runyard_types::TimestampMs;

use crate::command::IssueMlflowToken;
use crate::entity::{Role, SsoAccount, Token, TokenKind};
use crate::error::CommandError;
use crate::state::{ApplyContext, CommandReply, State};

/// Maximum number of MLflow tokens of one user. Issuing another removes the oldest.
const MLFLOW_TOKENS_PER_USER_MAX: usize = 100;

impl State {
    pub(crate) fn issue_mlflow_token(
        &mut self,
        ctx: &mut ApplyContext,
        command: IssueMlflowToken,
    ) -> Result<CommandReply, CommandError> {
        let IssueMlflowToken { id, hash, project, ttl, principal } = command;
        let denied = || CommandError::Denied {
            what: format!(
                "this token cannot create an MLflow token for project {project}; log in again"
            ),
        };
        let parent = self.tokens.get(&principal).filter(|parent| {
            !parent.is_mlflow_only() && parent.invalid_reason(self.clock.wall).is_none()
        });
        let parent = parent.ok_or_else(denied)?;
        let role = self.grants_of(parent).role_in(Some(&project)).ok_or_else(denied)?;

        let latest_expiry = if role >= Role::Submitter && self.is_sso_user(&parent.name) {
            Some(TimestampMs(parent.created_at.0.saturating_add(SsoAccount::ROLES_TTL.0)))
        } else {
            parent.expires_at
        };
        let user = parent.name.clone();
        let token = self.new_token(id, TokenKind::User, user.clone(), hash, Some(ttl))?;
        let token = Token {
            expires_at: token.expires_at.into_iter().chain(latest_expiry).min(),
            role: Some(role.min(Role::Submitter)),
            project: Some(project),
            mlflow_parent: Some(principal),
            is_issued_on_request: true,
            ..token
        };

        self.remove_old_tokens(&user, MLFLOW_TOKENS_PER_USER_MAX, Token::is_mlflow_only);
        self.put_token(ctx, token, user);
        Ok(CommandReply::Done)
    }

    /// Revokes the MLflow tokens that were created with the token `parent`, which may have leaked.
    pub(super) fn revoke_mlflow_tokens_of(&mut self, parent: &str) {
        let children =
            self.tokens.values().filter(|it| it.mlflow_parent.as_deref() == Some(parent));
        for id in Vec::from_iter(children.map(|token| token.id.clone())) {
            self.invalidate_token(&id, |token| token.revoked = true);
        }
    }
}
