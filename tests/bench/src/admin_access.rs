//! What clients need to call the coordinators of a [`HaCluster`].

use runyard_harness::HaCluster;
use runyard_transport::token::UserToken;
use runyard_transport::{TrustAnchor, certificate_from_pem};

use crate::BenchError;
use crate::client::BenchClient;
use crate::processes;

/// An admin's way in.
#[derive(Debug, Clone)]
pub(crate) struct AdminAccess {
    /// Of all coordinators.
    pub(crate) addresses: Vec<String>,
    pub(crate) trust: TrustAnchor,
    pub(crate) token: UserToken,
}

impl AdminAccess {
    pub(crate) fn of(group: &HaCluster) -> Result<Self, BenchError> {
        let read = |path: &str| std::fs::read_to_string(group.root().join(path));
        let token = read("home/c1/admin.token")?.trim().parse();
        Ok(Self {
            addresses: group.addresses().split(',').map(str::to_owned).collect(),
            trust: TrustAnchor::Ca(certificate_from_pem(&read("ca.pem")?)?),
            token: token.map_err(|_| "the admin's token cannot be read")?,
        })
    }

    /// A client of the group: of whichever coordinator answers.
    pub(crate) async fn any(&self) -> Result<BenchClient, BenchError> {
        BenchClient::connect(&self.addresses, self.trust.clone(), &self.token).await
    }

    /// A client of the one coordinator with this number; they are counted round.
    pub(crate) async fn one(&self, number: usize) -> Result<BenchClient, BenchError> {
        let address = self.addresses[number % self.addresses.len()].clone();
        BenchClient::connect(&[address], self.trust.clone(), &self.token).await
    }
}

/// The process of a coordinator.
pub(crate) fn pid(group: &HaCluster, name: &str) -> Result<u32, BenchError> {
    let home = group.root().join("home").join(name).display().to_string();
    let found = processes::with_argument(&home).into_iter().next();
    found.ok_or_else(|| format!("{name} does not run").into())
}
