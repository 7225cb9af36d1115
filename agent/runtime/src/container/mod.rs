//! Stages in containers, by the podman or docker of the host.
//!
//! A shim runs the engine's client as its stage. The client attaches to the container, hands on the signals that it gets,
//! and ends with the container's exit status. What it leaves when it is killed is found by the worker's name.

pub mod cdi;
mod command;
mod engine;
mod exec;
mod holes;
mod image;
mod names;

pub use command::{Bind, Container, ContainerError, Network, Published, published, user};
pub use engine::{Engine, EngineError, NoEngine};
pub use exec::{Visit, Visitors};
pub use holes::Leak;
pub use image::{IMAGE_BYTES_WITHIN, ImageError, Program};
pub use names::Names;
