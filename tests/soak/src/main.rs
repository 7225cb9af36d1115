//! `cargo run -p runyard-soak -- --kills 10000`, or `-- --minutes 120`.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use runyard_soak::{PodmanConfig, SoakPlan, StopCondition, TOGETHER, run};

/// Lets a group of real processes work while everything fails, and shows that nothing is lost and nothing is left
#[derive(Debug, Parser)]
#[command(name = "runyard-soak")]
struct Args {
    /// How long it goes on
    #[arg(long, value_name = "N", default_value_t = 120)]
    minutes: u64,
    /// Only kill workers, in every way, until so many attempts have died
    #[arg(long, value_name = "N", conflicts_with = "minutes")]
    kills: Option<u64>,
    /// Runs at a time; fewer leave processors to others
    #[arg(long, value_name = "N", default_value_t = TOGETHER)]
    together: NonZeroUsize,
    /// The program that is tested
    #[arg(long, value_name = "PATH", default_value = "target/debug/runyard")]
    runyard: PathBuf,
    /// An image with a shell, for stages in containers; podman is found as usual [default: none run in containers]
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
