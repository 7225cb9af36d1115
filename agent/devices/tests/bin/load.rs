//! A load generator that keeps a GPU busy with constant work, so that telemetry readings can be
//! compared.

#[path = "../../src/cuda.rs"]
mod cuda;

use std::error::Error;
use std::io::Write as _;
use std::path::Path;

use cuda::Cuda;

/// The first command-line argument, which selects load generator mode.
pub(crate) const VERB: &str = "load";
/// GPU memory to allocate, in addition to CUDA's own overhead.
const MEMORY_BYTES: usize = 2 << 30;
/// Bytes copied to the device and back in each iteration.
const COPIED_BYTES: usize = 1 << 20;
const ROUNDS: u32 = 256;

/// Loads the first visible GPU until stdin is closed. Prints one line once the load is running.
pub(crate) fn run(library: Option<&Path>) -> Result<(), Box<dyn Error>> {
    std::thread::spawn(|| {
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        std::process::exit(0);
    });
    let cuda = Cuda::open(library)?;
    cuda.init()?;
    cuda.activate_context()?;
    let (memory, kernel) = (cuda.allocate(MEMORY_BYTES)?, cuda.load_kernel()?);
    let copied = cuda.allocate_host(COPIED_BYTES)?;
    let mut work = || {
        cuda.upload(copied, &memory)?;
        cuda.run_kernel(&kernel, &memory, ROUNDS)?;
        cuda.download(&memory, copied)
    };
    work()?;
    std::io::stdout().write_all(b"it works\n")?;
    loop {
        work()?;
    }
}
