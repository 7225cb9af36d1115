//! Generates changes to single sign-on, and logins of people whose groups change.

use runyard_state::entity::{Role, SsoSettings, TokenKind};
use runyard_state::{
    ChangeSso, Command, EndBrowserSession, Grant, IssueMlflowToken, OpenBrowserSession,
    RecordSsoLogin, SsoChange, State,
};
use runyard_types::{Digest, DurationMs, ProjectName};

use crate::random::SimRng;
use crate::releases::ADMIN;

const ISSUERS: [&str; 2] = ["https://id.example", "https://other.example"];
const GROUPS: [&str; 2] = ["ml", "ops"];

/// Builds a random step of single sign-on.
pub(crate) fn use_sso(state: &State, now: u64, random: &mut SimRng) -> Option<Command> {
    let group = (*random.pick(&GROUPS)?).to_owned();
    let change = match (&state.sso, random.below(12)) {
        (None, _) | (_, 0) => SsoChange::Set(Box::new(SsoSettings {
            issuer: (*random.pick(&ISSUERS)?).to_owned(),
            client_id: "runyard".to_owned(),
            client_secret: None,
            url: "https://gpu.example".to_owned(),
            groups_claim: "groups".to_owned(),
            scopes: Vec::new(),
            login_ttl: DurationMs(random.between(1, 60) * 1_000),
        })),
        (_, 1) => SsoChange::Remove,
        (_, 2..=5) => {
            let role = random.pick(&Role::ALL).copied();
            let role = role.filter(|_| random.chance(800));
            let grant = Grant { project: None, role };
            // All kinds of mapping use the same names, to check that they stay separate.
            match random.below(4) {
                0 => SsoChange::MapEmail { email: group, grant },
                1 => SsoChange::MapHostedDomain { domain: group, grant },
                _ => SsoChange::MapGroup { group, grant },
            }
        }
        (_, 6) => {
            return Some(Command::IssueMlflowToken(IssueMlflowToken {
                id: format!("mlflow-{now}"),
                hash: Digest::of(&now.to_le_bytes()),
                project: ProjectName::default_project(),
                ttl: DurationMs(60_000),
                principal: random.pick(&Vec::from_iter(state.tokens.keys().cloned()))?.clone(),
            }));
        }
        (_, 10 | 11) => {
            let of_users = state.tokens.values().filter(|it| it.kind == TokenKind::User);
            let token_id = random.pick(&Vec::from_iter(of_users))?.id.clone();
            // Few histories come here twice, so any open session is ended.
            let open = state.tokens.values().find_map(|it| Some((&it.id, it.sessions.first()?)));
            return Some(match open {
                Some((id, session)) => Command::EndBrowserSession(EndBrowserSession {
                    token_id: id.clone(),
                    hash: session.hash,
                }),
                None => Command::OpenBrowserSession(OpenBrowserSession {
                    token_id,
                    hash: Digest::of(&now.to_le_bytes()),
                    ttl: DurationMs(60_000),
                }),
            });
        }
        (Some(sso), _) => {
            return Some(Command::RecordSsoLogin(Box::new(RecordSsoLogin {
                issuer: sso.settings.issuer.clone(),
                subject: random.below(2).to_string(),
                // A name that a user already has.
                preferred_name: ADMIN.to_owned(),
                email: sso.emails.keys().next().cloned(),
                hosted_domain: sso.hosted_domains.keys().next().cloned(),
                groups: [group].into(),
                token_id: format!("login-{now}"),
                token_hash: Digest::of(&now.to_le_bytes()),
            })));
        }
    };
    Some(Command::ChangeSso(ChangeSso { change, principal: ADMIN.to_owned() }))
}
