//! Command line of the soak test: `cargo run -p runyard-soak -- --kills 10000`, or
//! `-- --minutes 120`.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use runyard_soak::{PodmanConfig, SoakPlan, StopCondition, TOGETHER, run};

/// Runs a real cluster under continuous faults and checks that nothing is lost or leaked
#[derive(Debug, Parser)]
#[command(name = "runyard-soak")]
struct Args {
    /// Duration of the test, in minutes
    #[arg(long, value_name = "N", default_value_t = 120)]
    minutes: u64,
    /// Only kill workers, in every way, until this many attempts have died
    #[arg(long, value_name = "N", conflicts_with = "minutes")]
    kills: Option<u64>,
    /// Number of concurrent runs; fewer use less CPU
    #[arg(long, value_name = "N", default_value_t = TOGETHER)]
    together: NonZeroUsize,
    /// The binary to test
    #[arg(long, value_name = "PATH", default_value = "target/debug/runyard")]
    runyard: PathBuf,
    /// An image with a shell, for stages in containers; podman uses its usual configuration
    /// [default: none run in containers]
    #[arg(long, value_name = "NAME")]
    image: Option<String>,
}

fn main() -> std::io::Result<()> {
    let args = Args::parse();
    let until = match args.kills {
        Some(count) => StopCondition::Killed(count),
        None => StopCondition::Passed(Duration::from_secs(args.minutes * 60)),
    };
    let containers = args.image.map(|image| PodmanConfig { image, env: BTreeMap::new() });
    run(&SoakPlan {
        program: args.runyard.canonicalize()?,
        containers,
        until,
        together: args.together,
    });
    Ok(())
}
