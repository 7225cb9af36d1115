//! Stands in for the driver's library, so that all that is done with GPUs can be tested without one.
//!
//! A test writes a [`DriverScenario`] to a file and names it by [`SCENE_VARIABLE`] in the environment of whoever opens
//! [`library`], be it as NVML or as CUDA. The file is read anew with each call, so that devices come, go and fail while they are looked at.
//!
//! Invariant: layouts and error codes are those of NVIDIA's header, and what a scene does not give is
//! "not supported", as with real devices.
#![expect(unsafe_code, reason = "it is a C library")]

mod cuda;
mod device;
mod events;
mod holders;
mod ptx;
mod response;
mod scenario;
mod system;

use std::path::PathBuf;

pub use scenario::{
    ComputeBehavior, DriverFault, DriverScenario, FakeGpu, GpuProcess, MigInstance, RemappedRows,
    SCENE_VARIABLE, XidEvent,
};

/// Where cargo has put the library: beside the test that asks, or in the folder `deps` beside a program.
///
/// # Panics
/// Where it is not, as when the caller was copied.
pub fn library() -> PathBuf {
    const NAME: &str = "librunyard_fake_driver.so";
    let own = std::env::current_exe().expect("the test's own path");
    let places = [own.with_file_name(NAME), own.with_file_name("deps").join(NAME)];
    let found = places.iter().find(|place| place.exists());
    found.unwrap_or_else(|| panic!("none of {places:?} is there")).clone()
}
