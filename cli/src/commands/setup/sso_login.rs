//! The part of `runyard login` that gets a token by single sign-on.
//!
//! The browser may be on another machine, so the user carries a code from it to the terminal. The code
//! works only with a verifier that stays in this process until then.

use std::io::IsTerminal as _;

use runyard_client::{Client, CommandContext, parse_user_token, retry, retry_if_not_executed};
use runyard_errors::{CliError, CliErrorKind, ErrorContext as _, Result};
use runyard_output::{escape_controls, time};
use runyard_proto::v1;
use runyard_transport::token::UserToken;
use runyard_types::Digest;

use crate::commands::inspect::open::launch_browser;
use crate::commands::stdin;

/// A login that waits for the user.
pub(super) struct SsoLogin {
    /// Has no token.
    client: Client,
    verifier: String,
    url: String,
}

impl SsoLogin {
    /// Asks the cluster for the link. Fails if it has no single sign-on.
    pub(super) async fn begin(client: Client) -> Result<Self> {
        let verifier = UserToken::generate().secret.expose().to_owned();
        let challenge = Digest::of(verifier.as_bytes()).to_string();
        let begun = retry(|| {
            let (mut fleet, challenge) = (client.fleet(), challenge.clone());
            async move { fleet.begin_login(v1::BeginLoginRequest { challenge }).await }
        });
        let url = escape_controls(&begun.await?.url);
        Ok(Self { client, verifier, url })
    }

    /// Shows the link, and exchanges the pasted code. A pasted token is accepted instead.
    pub(super) async fn finish(self, env: &CommandContext) -> Result<UserToken> {
        let pasted = self.prompt(env).await?;
        let code = pasted.trim();
        if code.starts_with("runyard_") {
            return parse_user_token(code);
        }
        if code.is_empty() {
            return Err(CliError::usage("no code was entered").help(
                "run the command again, open its link, and paste the code that the page shows",
            ));
        }

        let request = v1::FinishLoginRequest { code: code.into(), verifier: self.verifier.clone() };
        let finished = retry_if_not_executed(|| {
            let (mut fleet, request) = (self.client.fleet(), request.clone());
            async move { fleet.finish_login(request).await }
        });
        let v1::FinishLoginResponse { token, expires_ms } = finished.await?;
        env.printer.note(&format!(
            "this login is valid until {}; `runyard login` renews it",
            time(expires_ms)
        ));
        parse_user_token(&token)
    }

    async fn prompt(&self, env: &CommandContext) -> Result<String> {
        env.check_prompt_allowed("the code of a login")?;
        env.printer.warn(&format!("Log in with a browser, on any machine:\n\n  {}\n", self.url));
        if self.url.starts_with("https://") {
            launch_browser(&self.url).await;
        }

        if std::io::stdin().is_terminal() {
            return stdin::prompt_hidden(env, "the code from the browser, or a token");
        }
        let mut line = String::new();
        let read = std::io::stdin().read_line(&mut line);
        read.context(CliErrorKind::Failed, || "failed to read the code from stdin".to_owned())?;
        Ok(line)
    }
}
