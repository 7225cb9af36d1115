//! Runs stages in containers, using the host's podman or docker.
//!
//! The shim runs the engine's client as its stage process. The client attaches to the container,
//! forwards signals and exits with the container's exit status. If the client is killed, its
//! leftovers are found by the worker's name.

mod cdi;
mod command;
mod engine;
mod exec;
mod gpus;
mod host_devices;
mod image;
mod image_config;
mod local_images;
mod rdma;
mod start_check;

pub use command::{
    BindMount, ContainerError, ContainerSpec, ENGINE_STOP_SIGNAL, NetworkMode, PublishedPort,
    container_user, published_port,
};
pub use engine::{ContainerEngine, EngineError, EngineUnavailable};
pub use exec::{AFTER_ENTRYPOINT_VARIABLE, ContainerExec, ExecProcesses};
pub use host_devices::HostProblem;
pub use image::ImagePullError;
pub use image_config::ImageConfig;
pub use local_images::LocalImageCache;
pub use start_check::ContainerStartCheck;
