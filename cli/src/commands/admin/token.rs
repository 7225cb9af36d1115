//! `runyard token`: creates, lists and revokes tokens for users, agents and coordinators.

use std::time::Duration;

use runyard_client::{Client, CommandContext};
use runyard_errors::RefusalKind;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, count, escape_controls, json_of, time,
};
use runyard_proto::v1;
use runyard_transport::token::{JoinToken, UserToken};
use runyard_types::{Price, Taint};
use serde_json::{Value, json};

use super::user::{RoleArg, explicit_project_flag, list_users};
use crate::commands::list::IndexedList;
use crate::commands::value_parsers::parse_duration;

/// Arguments of `runyard token`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: TokenCommand,
}

#[derive(Debug, clap::Subcommand)]
enum TokenCommand {
    /// Create a token; it is printed once and only its hash is stored
    Create {
        /// Kind of token: for a user or a pool, or a single-use join token for an agent or coordinator
        #[arg(value_enum, default_value = "user")]
        kind: TokenKindArg,
        /// User or pool that the token belongs to; for a join token, a description
        #[arg(default_value = "")]
        name: String,
        /// Equivalent to `user NAME`
        #[arg(long, value_name = "NAME", conflicts_with = "name")]
        user: Option<String>,
        /// Limit the token to this role, even if its user has a higher one; with --project, to that
        /// project only
        #[arg(long, value_enum)]
        role: Option<RoleArg>,
        /// Lifetime of the token; by default a user or pool token never expires, and a join token lasts 1h.
        /// An agent's is limited to 30d, and a coordinator's to 1h
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        expires: Option<Duration>,
        #[command(flatten)]
        binding: NodeBindingArgs,
    },
    /// Create a token for your own MLFLOW_TRACKING_TOKEN
    ///
    /// Only this project's MLflow API accepts it, with at most the submitter role. It expires no later
    /// than your own token, except that a submitter's can outlast a login by single sign-on. Until your
    /// next login, it then downloads only your own runs' files. It follows your roles, and revoking your
    /// token revokes it too. Beyond 100 of them, a new one ends your oldest.
    Mlflow {
        /// Lifetime of the token, at most 30d
        #[arg(long, value_name = "DURATION", default_value = "7d", value_parser = parse_duration)]
        expires: Duration,
    },
    /// List tokens, without their secrets; unless you are an admin, only your own MLflow tokens
    Ls,
    /// Revoke a token immediately; unless you are an admin, only one of your own MLflow tokens
    Revoke {
        /// Token ID from `token ls`, or a unique prefix of it
        id: String,
    },
}

/// Settings imposed on the node that joins with the token, regardless of what its agent reports.
#[derive(Debug, clap::Args)]
struct NodeBindingArgs {
    /// Agent tokens: give the node this label, overriding its agent; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    labels: Vec<(String, String)>,
    /// Agent tokens: put the node in this network, and only in the networks given with this flag
    #[arg(long = "network", value_name = "NAME")]
    networks: Vec<String>,
    /// Agent tokens: use at most this many of the node's GPUs
    #[arg(long, value_name = "N")]
    gpus: Option<u32>,
    /// Agent tokens: give the node this taint, regardless of its agent's settings; may be repeated
    #[arg(long = "taint", value_name = "KEY[=VALUE]")]
    taints: Vec<Taint>,
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or_else(|| "expected KEY=VALUE".to_owned())?;
    Price::check_label(key, value).map_err(|error| error.to_string())?;
    Ok((key.to_owned(), value.to_owned()))
}

impl NodeBindingArgs {
    /// Converts the flags to the API type. Returns `None` if no flag was given.
    fn into_binding(self) -> Option<v1::NodeBinding> {
        let Self { labels, networks, gpus: devices, taints } = self;
        let labels = labels.into_iter().collect();
        let taints = taints.into_iter().map(String::from).collect();
        let binding = v1::NodeBinding { labels, networks, devices, taints };
        (binding != v1::NodeBinding::default()).then_some(binding)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum TokenKindArg {
    User,
    Agent,
    /// An additional coordinator
    Peer,
    /// For `nodes autoscale`: it can only enrol and remove the nodes of the pool NAME
    Pool,
}

impl TokenKindArg {
    fn as_str(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::Agent => "agent",
            Self::Peer => "peer",
            Self::Pool => "pool",
        }
    }
}

/// Runs a `runyard token` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = match args.verb {
        TokenCommand::Ls => env.read_only_client().await?,
        TokenCommand::Create { .. } | TokenCommand::Mlflow { .. } | TokenCommand::Revoke { .. } => {
            env.client().await?
        }
    };

    match args.verb {
        TokenCommand::Create { kind, name, user, role, expires, binding } => {
            if user.is_some() && kind != TokenKindArg::User {
                return Err(CliError::usage("--user applies only to user tokens"));
            }
            if matches!(role, Some(RoleArg::None)) {
                return Err(CliError::usage("a token with role `none` would grant no access"));
            }

            let request = v1::CreateTokenRequest {
                kind: kind.as_str().to_owned(),
                name: user.unwrap_or(name),
                ttl_ms: expires.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)),
                project: if kind == TokenKindArg::User {
                    explicit_project_flag(env)
                } else {
                    String::new()
                },
                role: role.map_or("", RoleArg::as_str).to_owned(),
                binding: binding.into_binding(),
            };
            create(&client, env, kind, request).await?;
        }
        TokenCommand::Mlflow { expires } => {
            let ttl_ms = u64::try_from(expires.as_millis()).unwrap_or(u64::MAX);
            let created = client.write(|client| {
                let (mut fleet, project) = (client.fleet(), client.project);
                let request = v1::CreateMlflowTokenRequest { project, ttl_ms };
                async move { fleet.create_mlflow_token(request).await }
            });
            print_created(env, &created.await?)?;
            if !env.printer.is_structured_format() {
                let addresses = client.addresses();
                let address = addresses.first().map_or("HOST:PORT", String::as_str);
                env.printer.note(&format!(
                    "use it with MLFLOW_TRACKING_URI=https://{address}/mlflow/{}; `runyard cert ca` \
                     prints the file for MLFLOW_TRACKING_SERVER_CERT_PATH",
                    client.project
                ));
            }
        }
        TokenCommand::Ls => {
            let response = list(&client, explicit_project_flag(env)).await?;
            if response.only_own_mlflow_tokens {
                env.printer.warn(
                    "only your own MLflow tokens are listed; a project's admin lists all of its \
                     tokens with `--project NAME`",
                );
            }
            // Only admins may list users. Other callers see their own tokens, and are not disabled.
            let disabled_users = if response.only_own_mlflow_tokens {
                Vec::new()
            } else {
                let users = list_users(&client, explicit_project_flag(env)).await?.items;
                users.into_iter().filter(|user| user.disabled).map(|user| user.name).collect()
            };
            let tokens = IndexedList { raft_index: response.index, items: response.items };
            env.printer.show(&TokenList { tokens, disabled_users })?;
        }
        TokenCommand::Revoke { id } => {
            let tokens = list(&client, explicit_project_flag(env)).await?.items;
            let id = expand_id_prefix(token_id(&id), &tokens)?;
            env.confirm(&format!("revoke token {id}? anyone using it will lose access"))?;

            let revoked = client.write(|client| {
                let (mut fleet, id, project) =
                    (client.fleet(), id.clone(), explicit_project_flag(env));
                async move { fleet.revoke_token(v1::RevokeTokenRequest { id, project }).await }
            });
            revoked.await.map_err(|error| match error.kind {
                runyard_errors::CliErrorKind::NotFound => {
                    error.help("`runyard token ls` lists the tokens")
                }
                _ => error,
            })?;

            env.printer.note(&format!("revoked token {id}"));
            env.printer.show_if_structured(&json!({ "id": id, "revoked": true }))?;
        }
    }
    Ok(ExitOutcome::OK)
}

async fn list(client: &Client, project: String) -> Result<v1::ListTokensResponse> {
    let read = client.read(|client| {
        let (mut fleet, project) = (client.fleet(), project.clone());
        async move { fleet.list_tokens(v1::ListTokensRequest { project }).await }
    });
    read.await
}

/// Minimum length of a token ID prefix.
const PREFIX_MIN: usize = 4;

/// Expands a prefix to the full token ID, failing if it is ambiguous. Text that matches no token is
/// returned unchanged, for the coordinator to reject.
fn expand_id_prefix(text: String, tokens: &[v1::TokenInfo]) -> Result<String> {
    let ids = tokens.iter().map(|token| token.id.as_str());
    let matches: Vec<&str> = ids.filter(|id| id.starts_with(&text)).collect();
    match matches.as_slice() {
        [] => Ok(text),
        ids if ids.contains(&text.as_str()) || text.len() < PREFIX_MIN => Ok(text),
        [id] => Ok((*id).to_owned()),
        ids => Err(CliError::usage(format!("{} token IDs start with `{text}`", ids.len()))
            .help(format!("use a longer prefix: {}", ids[..ids.len().min(5)].join(", ")))),
    }
}

async fn create(
    client: &Client,
    env: &CommandContext,
    kind: TokenKindArg,
    request: v1::CreateTokenRequest,
) -> Result<()> {
    // An old coordinator would create the token without its restrictions.
    if !request.role.is_empty() || !request.project.is_empty() || request.binding.is_some() {
        client.require_supported_cluster().await?;
    }
    let created = client.write(|client| {
        let (mut fleet, request) = (client.fleet(), request.clone());
        async move { fleet.create_token(request).await }
    });
    let created = created.await.map_err(|error| match error.kind {
        runyard_errors::CliErrorKind::NotFound if kind == TokenKindArg::User => {
            error.help(format!(
                "create the user with `runyard user set {} --role submitter --project NAME`",
                escape_controls(&request.name)
            ))
        }
        _ if kind == TokenKindArg::User && is_not_allowed(&error) => {
            error.help("for your own MLflow client, use `runyard token mlflow`")
        }
        _ => error,
    })?;

    print_created(env, &created)?;
    if env.printer.is_structured_format() {
        return Ok(());
    }
    match kind {
        TokenKindArg::Agent => env.printer.suggest_command("runyard agent --join TOKEN@HOST:PORT"),
        TokenKindArg::Peer => env.printer.suggest_command("runyard server join TOKEN@HOST:PORT"),
        TokenKindArg::Pool => env.printer.suggest_command(
            "RUNYARD_JOIN=TOKEN@HOST:PORT runyard nodes autoscale --max N -- sbatch FLAGS",
        ),
        TokenKindArg::User => env.printer.suggest_command("runyard login HOST:PORT --pin SHA256 (paste the token at the prompt; `runyard cert ls` shows \
             the pin)"),
    }
    Ok(())
}

/// Returns whether the caller is logged in, but is not allowed to create user tokens.
fn is_not_allowed(error: &CliError) -> bool {
    error.is_refusal(RefusalKind::NoAdminToken)
}

fn print_created(env: &CommandContext, created: &v1::CreateTokenResponse) -> Result<()> {
    if env.printer.is_structured_format() {
        return env.printer.show_if_structured(&json_of("CreateTokenResponse", created)?);
    }

    env.printer.write_stdout(format!("{}\n", created.token).as_bytes())?;
    let validity = match created.expires_ms {
        0 => String::new(),
        expires_ms => format!(", valid until {}", time(expires_ms)),
    };
    env.printer
        .note(&format!("created token {}{validity}; it will not be shown again", created.id));
    Ok(())
}

/// Returns the ID part if `text` is a complete token, so that its secret is never sent. Otherwise
/// returns `text` unchanged.
fn token_id(text: &str) -> String {
    let user = text.parse().map(|token: UserToken| token.id);
    let id = user.or_else(|_| text.parse().map(|token: JoinToken| token.id));
    id.map_or_else(|_| text.to_owned(), |id| id.to_string())
}

struct TokenList {
    tokens: IndexedList<v1::TokenInfo>,
    disabled_users: Vec<String>,
}

impl Printable for TokenList {
    fn json(&self) -> Result<Value> {
        self.tokens.to_json("TokenInfo")
    }

    fn names(&self) -> Vec<String> {
        self.tokens.items.iter().map(|token| token.id.clone()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let columns = [
            Column::untruncated("ID"),
            Column::new("KIND"),
            Column::new("NAME"),
            Column::new("STATE"),
            Column::wide_only_if("AGE", options.width.is_some_and(|width| width < 100)),
            Column::untruncated("EXPIRES"),
            Column::new("OPENS"),
        ];

        let mut table = Table::new(columns, "No tokens.");
        for token in &self.tokens.items {
            // An expiry time of 0 means never.
            let expired = token.expires_ms > 0 && token.expires_ms <= options.now_ms;
            let state = match (token.revoked, token.used, expired) {
                (true, ..) => "revoked",
                (_, true, _) => "used",
                (_, _, true) => "expired",
                _ if token.kind == "user" && self.disabled_users.contains(&token.name) => {
                    "disabled"
                }
                _ => "open",
            };
            table.row([
                Cell::new(&token.id),
                Cell::new(&token.kind),
                Cell::new(&token.name),
                Cell::state(state),
                Cell::age(options, token.created_ms),
                Cell::time(options, token.expires_ms),
                Cell::new(describe_access(token)),
            ]);
        }
        table
    }
}

/// Describes the most that a token permits, for the `OPENS` column.
fn describe_access(token: &v1::TokenInfo) -> String {
    let scope = match token.project.as_str() {
        "" => String::new(),
        project => format!("in {project}"),
    };

    if let Some(v1::NodeBinding { labels, networks, devices, taints }) = &token.binding {
        let labels = labels.iter().map(|(key, value)| format!("{key}={value}"));
        let networks = networks.iter().map(|name| format!("in {name}"));
        let devices = devices.map(|limit| format!("at most {}", count(limit.into(), "GPU")));
        let taints = taints.iter().map(|taint| format!("tainted {taint}"));
        let restrictions: Vec<String> =
            labels.chain(networks).chain(devices).chain(taints).collect();
        return format!("one-time join: {}", restrictions.join(", "));
    }

    match (token.kind.as_str(), token.role.as_str(), scope) {
        ("user", role, scope) if token.mlflow_only => format!("only MLflow, as {role} {scope}"),
        ("user", "", scope) if scope.is_empty() => "same as its user".to_owned(),
        ("user", "", scope) => format!("same as its user {scope}"),
        ("user", role, scope) => format!("{role} {scope}").trim_end().to_owned(),
        _ => "one-time join".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_revoke_accepts_full_token_or_id() {
        let token = UserToken::generate();
        assert_eq!(token_id(&token.expose()), token.id.as_str());
        assert_eq!(token_id(token.id.as_str()), token.id.as_str());
        assert_eq!(token_id("digits"), "digits");
    }

    #[test]
    fn unique_token_id_prefix_is_accepted() {
        let token = |id: &str| v1::TokenInfo { id: id.into(), ..Default::default() };
        let tokens = [token("abcd1"), token("abcd2"), token("abcd22"), token("xyzw1")];
        let of = |text: &str| expand_id_prefix(text.to_owned(), &tokens);
        assert_eq!(of("xyzw").expect("one"), "xyzw1");
        assert_eq!(of("abcd2").expect("its whole id"), "abcd2");
        assert_eq!(of("x").expect("too short to be meant"), "x");
        assert_eq!(of("nope").expect("none"), "nope");
        let several = of("abcd").expect_err("three").render();
        assert!(several.contains("3 token IDs") && several.contains("abcd1, abcd2"), "{several}");
    }
}
