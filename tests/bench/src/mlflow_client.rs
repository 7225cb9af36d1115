//! A minimal client of MLflow's REST protocol. MLflow's own client costs more CPU time per request
//! than a coordinator does, so it would measure itself.

use std::net::SocketAddr;
use std::time::Duration;

use reqwest::{Certificate, Client, ClientBuilder, RequestBuilder};
use serde_json::Value;

use crate::BenchError;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);

/// Sends requests over HTTP/1.1 connections that it keeps open, as MLflow's client does.
#[derive(Debug, Clone)]
pub(crate) struct MlflowClient {
    http: Client,
    origin: String,
    token: String,
}

impl MlflowClient {
    /// Connects to `mlflow server`, without TLS or authentication.
    pub(crate) fn plain(address: SocketAddr) -> Result<Self, BenchError> {
        let http = builder().tls_certs_only([]).build()?;
        Ok(Self { http, origin: format!("http://{address}"), token: String::new() })
    }

    /// Connects to a coordinator's default project.
    pub(crate) fn of_coordinator(
        address: &str,
        ca_pem: &[u8],
        token: &str,
    ) -> Result<Self, BenchError> {
        let http = builder().tls_certs_only([Certificate::from_pem(ca_pem)?]).build()?;
        Ok(Self { http, origin: format!("https://{address}"), token: token.to_owned() })
    }

    pub(crate) async fn get(&self, call: &str) -> Result<Value, BenchError> {
        self.send(self.http.get(self.url(call))).await
    }

    pub(crate) async fn post(&self, call: &str, body: &Value) -> Result<Value, BenchError> {
        let request = self.http.post(self.url(call)).header("content-type", "application/json");
        self.send(request.body(body.to_string())).await
    }

    fn url(&self, call: &str) -> String {
        format!("{}/api/2.0/mlflow/{call}", self.origin)
    }

    async fn send(&self, request: RequestBuilder) -> Result<Value, BenchError> {
        let request =
            if self.token.is_empty() { request } else { request.bearer_auth(&self.token) };
        let response = request.send().await?;
        let (status, url) = (response.status(), response.url().clone());
        let body = response.bytes().await?;
        if !status.is_success() {
            return Err(format!("{url}: {status}: {}", String::from_utf8_lossy(&body)).into());
        }
        Ok(serde_json::from_slice(&body)?)
    }
}

fn builder() -> ClientBuilder {
    Client::builder().http1_only().no_proxy().timeout(REQUEST_TIMEOUT)
}
