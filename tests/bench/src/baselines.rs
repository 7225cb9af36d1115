//! Baselines: other systems and plain tools doing the same work.

mod etcd;
mod etcd_kv;
mod hardware;
mod hyperqueue;
mod litellm;
mod mlflow_server;
mod nginx;

pub(crate) use etcd::EtcdCluster;
pub(crate) use etcd_kv::EtcdKv;
pub(crate) use hardware::{cat_to_file, pipe_latency, shell, timed_shell, xargs};
pub(crate) use hyperqueue::HyperQueue;
pub(crate) use litellm::LiteLlmProxy;
pub(crate) use mlflow_server::MlflowServer;
pub(crate) use nginx::{NginxProxy, nginx_replica, nginx_replica_answering};
