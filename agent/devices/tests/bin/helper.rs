//! Test binary that acts as the driver helper process or as a GPU load generator.

mod load;

use std::path::PathBuf;

fn main() {
    runyard_devices::dispatch();
    let mut args = std::env::args_os().skip(1);
    if args.next().is_some_and(|verb| verb == load::VERB)
        && let Err(error) = load::run(args.next().map(PathBuf::from).as_deref())
    {
        eprintln!("it can't work: {error}");
        std::process::exit(1);
    }
    eprintln!("it is started by the tests of devices alone");
    std::process::exit(2);
}
