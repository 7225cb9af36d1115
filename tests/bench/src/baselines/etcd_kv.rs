//! A minimal gRPC client for etcd that supports only `Put`.

use std::net::SocketAddr;

use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

use crate::BenchError;
use crate::load::StoreWriter;

/// A connection to a member.
#[derive(Debug, Clone)]
pub(crate) struct EtcdKv(Grpc<Channel>);

#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// The response's fields are ignored.
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

impl EtcdKv {
    /// Connects to `member`, trusting the certificate `pem`; `None` disables TLS.
    pub(super) async fn connect(member: SocketAddr, pem: Option<&str>) -> Result<Self, BenchError> {
        let scheme = if pem.is_some() { "https" } else { "http" };
        let mut endpoint = Endpoint::from_shared(format!("{scheme}://{member}"))?.tcp_nodelay(true);
        if let Some(pem) = pem {
            let trusted = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(pem));
            endpoint = endpoint.tls_config(trusted.domain_name(member.ip().to_string()))?;
        }
        Ok(Self(Grpc::new(endpoint.connect().await?)))
    }
}

impl StoreWriter for EtcdKv {
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<(), Status> {
        self.0.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let request = PutRequest { key: key.into(), value: value.to_vec() };
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
        let codec = ProstCodec::<PutRequest, PutResponse>::default();
        self.0.unary(Request::new(request), path, codec).await.map(drop)
    }
}
