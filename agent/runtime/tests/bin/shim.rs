//! What the tests start: a zygote or a shim, as the product's binary would be, or an agent that
//! launches the worker folders named on its standard input and answers a line for each.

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

/// Where a file `PROGRAM.dies` says so, is once a zygote that stays at a point of its death which else takes microseconds.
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
        // Its launcher kills it long before.
        std::thread::sleep(std::time::Duration::from_secs(120));
    } else {
        // Descriptors for which there is no room are closed.
        recv(0, &mut [0], MsgFlags::empty()).expect("a request");
        recv(0, &mut [], MsgFlags::MSG_PEEK).expect("the next");
    }
    std::process::exit(1);
}
