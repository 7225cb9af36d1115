//! Single sign-on (SSO): the identity provider, the roles of its groups, and its users' identities.

use std::collections::{BTreeMap, BTreeSet};

use runyard_types::{DurationMs, TimestampMs};
use serde::{Deserialize, Serialize};

use super::{Ciphertext, Grants};

/// The cluster's single sign-on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sso {
    pub settings: SsoSettings,
    /// The roles of each mapped group. No entry is empty.
    pub groups: BTreeMap<String, Grants>,
    /// The roles of each verified address, in lower case. A separate map keeps a group from posing
    /// as an address.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub emails: BTreeMap<String, Grants>,
    /// The roles of each value of the claim `hd`, in lower case.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub hosted_domains: BTreeMap<String, Grants>,
}

/// How the cluster uses its OpenID Connect provider.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SsoSettings {
    pub issuer: String,
    pub client_id: String,
    pub client_secret: Option<SsoClientSecret>,
    /// Where browsers reach the cluster: `https://HOST[:PORT]`.
    pub url: String,
    pub groups_claim: String,
    /// The scopes to request besides `openid`.
    pub scopes: Vec<String>,
    /// How long a login's token is valid.
    pub login_ttl: DurationMs,
}

/// The client secret, encrypted with the cluster's encryption key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SsoClientSecret {
    pub ciphertext: Ciphertext,
    pub key_number: u64,
}

/// Who a user is at an identity provider. Only logins give such a user roles and tokens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SsoAccount {
    pub issuer: String,
    pub subject: String,
    /// The groups of the last login that have been mapped ever since.
    pub groups: BTreeSet<String>,
    /// The verified address of the last login, if it has been mapped ever since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// The hosted domain of the last login, if it has been mapped ever since.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hosted_domain: Option<String>,
    pub last_login_at: TimestampMs,
}

impl SsoAccount {
    /// How long runs and data triggers act with the roles of the last login, and the longest that a login
    /// can last. The provider does not report when a user leaves.
    pub const ROLES_TTL_DAYS: u64 = 30;
    pub const ROLES_TTL: DurationMs = DurationMs(Self::ROLES_TTL_DAYS * 86_400_000);

    /// Forgets what `sso` does not map. A later mapping then takes effect only at a login.
    pub(crate) fn retain_mapped(&mut self, sso: Option<&Sso>) {
        self.groups.retain(|group| sso.is_some_and(|sso| sso.groups.contains_key(group)));
        self.email.take_if(|email| sso.is_none_or(|sso| !sso.emails.contains_key(email.as_str())));
        self.hosted_domain.take_if(|domain| {
            sso.is_none_or(|sso| !sso.hosted_domains.contains_key(domain.as_str()))
        });
    }

    /// Returns whether the last login is too old to act on at `now`.
    pub fn has_stale_roles(&self, now: TimestampMs) -> bool {
        now.0.saturating_sub(self.last_login_at.0) > Self::ROLES_TTL.0
    }
}

impl Sso {
    pub(crate) fn new(settings: SsoSettings) -> Self {
        let (groups, emails, hosted_domains) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { settings, groups, emails, hosted_domains }
    }

    /// Returns the highest role that any mapping gives to `account` in each scope.
    pub(crate) fn grants_of(&self, account: &SsoAccount) -> Grants {
        let of_groups = account.groups.iter().filter_map(|group| self.groups.get(group));
        let of_email = account.email.as_ref().and_then(|email| self.emails.get(email));
        let of_domain = account.hosted_domain.as_ref().and_then(|it| self.hosted_domains.get(it));

        let mut combined = Grants::default();
        for grants in of_groups.chain(of_email).chain(of_domain) {
            combined.everywhere = combined.everywhere.max(grants.everywhere);
            for (project, role) in &grants.projects {
                let highest = combined.projects.entry(project.clone()).or_insert(*role);
                *highest = (*highest).max(*role);
            }
        }
        combined
    }
}
