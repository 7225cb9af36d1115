//! Test binary that acts as a zygote or shim, like the product's binary, or as a minimal agent. As
//! an agent, it launches the worker directories named on stdin and prints one response line for
//! each.

use std::io::BufRead;
use std::path::Path;

use nix::sys::socket::{MsgFlags, Shutdown, recv, shutdown};

fn main() {
    die_slowly();
    runyard_runtime::dispatch();
    let launcher = runyard_runtime::Launcher::from_this_binary().expect("a launcher");
    println!("zygote {}", launcher.zygote_pid().expect("a zygote"));
    for line in std::io::stdin().lock().lines() {
        let line = line.expect("a line");
        match launcher.launch(Path::new(&line), &[]) {
            Ok(()) => println!("ok"),
            Err(e) => println!("error {e}"),
        }
    }
}

/// If a file named like this binary with the extension `.dies` exists, acts once as a dying zygote.
/// It pauses at a point of its exit that normally lasts only microseconds.
fn die_slowly() {
    let Ok(order) = std::env::current_exe().map(|program| program.with_extension("dies")) else {
        return;
    };
    let Ok(point) = std::fs::read_to_string(&order) else { return };
    if point == "closing" {
        shutdown(0, Shutdown::Read).expect("a socket");
    }
    std::fs::remove_file(order).expect("removed");
    if point == "closing" {
        // The launcher kills this process long before the sleep ends.
        std::thread::sleep(std::time::Duration::from_secs(120));
    } else {
        // Receiving without a control buffer closes the request's descriptors.
        recv(0, &mut [0], MsgFlags::empty()).expect("a request");
        recv(0, &mut [], MsgFlags::MSG_PEEK).expect("the next");
    }
    std::process::exit(1);
}
