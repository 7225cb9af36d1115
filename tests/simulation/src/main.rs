//! The simulation's command line: replays a seed, runs new seeds until a time or step limit, or
//! verifies that a planted bug is found.

mod campaign;

use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use campaign::{Campaign, cores};
use runyard_simulation::{FaultKinds, SimOptions};

const USAGE: &str = "usage: runyard-simulation [--seed N | --new] [--steps M] [--without KIND,…] [--fault-ms MS] [--trace]
       how many seeds: --seeds COUNT, --seconds S, or --total STEPS; on all cores, or on --jobs J
       only the seeds whose histories have releases: --releases; that capture traffic: --traffic
       does it find a bug that is put in on purpose? --planted NAME, or --planted all";

/// Parsed command-line arguments.
#[derive(Debug)]
struct Arguments {
    campaign: Campaign,
    planted: Option<String>,
}

#[expect(clippy::print_stderr, reason = "this is a command line tool")]
fn main() -> ExitCode {
    let Some(Arguments { campaign, planted: bug }) = arguments() else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if bug.is_some() && !cfg!(feature = "planted-bugs") {
        eprintln!("--planted needs a build with `--features planted-bugs`");
        return ExitCode::from(2);
    }

    // Silence the default hook; panics are reported with their seed.
    std::panic::set_hook(Box::new(|_| {}));
    match bug {
        Some(name) => planted(&name, &campaign),
        None if campaign.play() => ExitCode::SUCCESS,
        None => ExitCode::FAILURE,
    }
}

/// Searches for a seed that detects each planted bug, for at most ten minutes per bug. A seed that
/// also fails without the bug does not count.
#[expect(clippy::print_stdout, reason = "this is a command line tool")]
fn planted(name: &str, campaign: &Campaign) -> ExitCode {
    use std::time::Instant;

    use runyard_simulation::planted::{NAMES, detect};

    let names = if name == "all" { NAMES.to_vec() } else { vec![name] };
    let time = campaign.time.min(Duration::from_secs(600));
    let first = campaign.options.seed;
    let mut missed = 0;
    for name in names {
        let began = Instant::now();
        let found = (first..)
            .take_while(|_| NAMES.contains(&name) && began.elapsed() < time)
            .find_map(|seed| detect(name, SimOptions { seed, ..campaign.options }));
        let seconds = began.elapsed().as_secs_f64();
        if let Some(broken) = found {
            let seed = broken.options.seed;
            let seeds = seed - first + 1;
            println!("{name}: seed {seed}, {seeds} seeds, {seconds:.1} s: {}", broken.what);
        } else {
            missed += 1;
            println!("{name}: NOT found in {seconds:.0} s; there are {NAMES:?}");
        }
    }
    if missed > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Returns a fresh seed that is short enough to type.
fn new_seed() -> Option<u64> {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).ok()?;
    // Use milliseconds, so that campaigns started a minute apart get distant seeds.
    Some(now.as_secs() * 1_000 + u64::from(now.subsec_millis()))
}

fn arguments() -> Option<Arguments> {
    let mut campaign = Campaign {
        options: SimOptions { steps: 20_000, ..SimOptions::default() },
        seeds: u64::MAX,
        time: Duration::MAX,
        steps: u64::MAX,
        jobs: cores(),
        only_releases: false,
        only_traffic: false,
    };
    let (mut is_one, mut planted) = (true, None);
    let mut arguments = std::env::args().skip(1);
    while let Some(argument) = arguments.next() {
        let mut number = || arguments.next()?.parse::<u64>().ok();
        is_one &= !matches!(argument.as_str(), "--seeds" | "--seconds" | "--total");
        match argument.as_str() {
            "--seed" => campaign.options.seed = number()?,
            "--new" => campaign.options.seed = new_seed()?,
            "--steps" => campaign.options.steps = number()?,
            "--fault-ms" => campaign.options.fault_ms = Some(number()?),
            "--seeds" => campaign.seeds = number()?,
            "--seconds" => campaign.time = Duration::from_secs(number()?),
            "--total" => campaign.steps = number()?,
            "--jobs" => campaign.jobs = usize::try_from(number()?).ok()?.max(1),
            "--without" => {
                campaign.options.without = arguments.next()?.parse::<FaultKinds>().ok()?
            }
            "--releases" => campaign.only_releases = true,
            "--traffic" => campaign.only_traffic = true,
            "--trace" => campaign.options.trace = true,
            "--planted" => planted = Some(arguments.next()?),
            _ => return None,
        }
    }
    if is_one {
        campaign.seeds = 1;
    }
    Some(Arguments { campaign, planted })
}
