//! The pool token, and the addresses and CAs of the cluster that accepts it.

use runyard_client::{
    Client, CommandContext, ConnectionConfig, split_addresses, updated_authorities,
};
use runyard_errors::{CliError, CliErrorKind, Result};
use runyard_proto::v1;
use runyard_transport::fetch_ca;
use runyard_transport::token::JoinToken;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

/// How to get a pool token.
const TOKEN_HELP: &str = "an admin creates a token with `runyard token create pool NAME`; \
                                     pass it once as RUNYARD_JOIN=TOKEN@HOST:PORT";

/// All that the autoscaler can do in the cluster. It is empty until the first start.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PoolCredential {
    token: String,
    pub(super) addresses: Vec<String>,
    /// The trusted CAs, in DER.
    authorities: Vec<Vec<u8>>,
}

impl PoolCredential {
    /// Takes a new token from `RUNYARD_JOIN`. If there is none at all, creates one with the user's login.
    pub(super) async fn ensure(&mut self, env: &CommandContext, pool: &str) -> Result<()> {
        let join = std::env::var("RUNYARD_JOIN").unwrap_or_default();
        if !join.is_empty() {
            let (token, addresses) = join.trim().split_once('@').ok_or_else(invalid_token)?;
            if token != self.token {
                let pin = token.parse::<JoinToken>().map_err(|_| invalid_token())?.pin;
                let addresses = split_addresses(addresses)?;
                let authorities = vec![fetch_ca(&addresses, pin).await?.to_vec()];
                *self = Self { token: token.to_owned(), addresses, authorities };
            }
        } else if self.token.is_empty() {
            *self = Self::create(env, pool).await?;
        }
        Ok(())
    }

    async fn create(env: &CommandContext, pool: &str) -> Result<Self> {
        // `env.client()` would keep the user's token in a background task.
        let connection = env.connection()?;
        let client = Client::connect(&connection, &env.project).await?;
        let (kind, name) = ("pool".to_owned(), pool.to_owned());
        let request = v1::CreateTokenRequest { kind, name, ..Default::default() };
        let created = client.write(|client| {
            let (mut fleet, request) = (client.fleet(), request.clone());
            async move { fleet.create_token(request).await }
        });
        let created = created.await.map_err(with_token_help)?;

        let authorities = connection.ca.iter().map(|ca| ca.to_vec()).collect();
        Ok(Self { token: created.token, addresses: connection.addresses, authorities })
    }

    /// Connects without a user's token.
    pub(super) async fn connect(&self) -> Result<Client> {
        let connection = ConnectionConfig {
            addresses: self.addresses.clone(),
            ca: self.trusted_cas(),
            token: None,
            origin: "the pool's credential".to_owned(),
            context: None,
            is_dev: false,
            is_stopped_dev: false,
        };
        Client::connect(&connection, "").await
    }

    fn trusted_cas(&self) -> Vec<CertificateDer<'static>> {
        self.authorities.iter().cloned().map(CertificateDer::from).collect()
    }

    /// Returns the token as a request carries it.
    pub(super) fn to_message(&self) -> Option<v1::PoolToken> {
        let token: JoinToken = self.token.parse().ok()?;
        Some(v1::PoolToken { id: token.id.to_string(), secret: token.secret.expose().to_owned() })
    }

    /// Follows a rotation of the CA, and added coordinators.
    pub(super) fn update(&mut self, report: &v1::ReportPoolResponse) {
        let authorities = updated_authorities(&self.trusted_cas(), &report.authorities_der);
        self.authorities = authorities.iter().map(|ca| ca.to_vec()).collect();
        // Hosts join at these addresses too, and the user's own may be loopback or a tunnel.
        for address in &report.addresses {
            if !self.addresses.contains(address) {
                self.addresses.push(address.clone());
            }
        }
    }
}

fn invalid_token() -> CliError {
    CliError::usage("RUNYARD_JOIN is not TOKEN@HOST:PORT").help(TOKEN_HELP)
}

/// Says how to get a pool token if the cluster has refused the caller.
pub(super) fn with_token_help(error: CliError) -> CliError {
    if error.kind == CliErrorKind::Auth { error.help(TOKEN_HELP) } else { error }
}
