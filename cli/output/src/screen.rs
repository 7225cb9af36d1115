//! A full-screen display that is redrawn repeatedly and restores the terminal when it ends.

use std::io::IsTerminal as _;
use std::time::Duration;

use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use runyard_errors::{CliErrorKind, ErrorContext as _, Result};
use rustix::termios::tcgetwinsize;
use tokio::fs::File;
use tokio::io::AsyncReadExt as _;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::Printer;

/// Switches to the alternate screen and hides the cursor. `LEAVE` undoes both.
const ENTER: &[u8] = b"\x1b[?1049h\x1b[?25l";
const LEAVE: &[u8] = b"\x1b[?25h\x1b[?1049l";

/// Owns the whole terminal until dropped.
#[derive(Debug)]
pub struct Screen {
    printer: Printer,
    /// Keyboard input and the saved terminal settings. `None` if stdin is not a terminal.
    keys: Option<(File, Termios)>,
    resized: Signal,
}

impl Screen {
    /// Takes over the terminal on stdout, and reads keys from stdin.
    pub fn open(printer: &Printer) -> Result<Self> {
        let failed = || "failed to set up the terminal".to_owned();
        let resized = signal(SignalKind::window_change()).context(CliErrorKind::Failed, failed)?;
        let input = std::io::stdin();
        let keys = match input.is_terminal() {
            false => None,
            true => {
                let before = tcgetattr(&input).context(CliErrorKind::Failed, failed)?;
                let mut plain = before.clone();
                // Deliver keys immediately and without echo. Ctrl-C still raises a signal.
                plain.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO);
                let own = std::os::fd::AsFd::as_fd(&input).try_clone_to_owned();
                let own = own.context(CliErrorKind::Failed, failed)?;
                tcsetattr(&input, SetArg::TCSADRAIN, &plain)
                    .context(CliErrorKind::Failed, failed)?;
                Some((File::from_std(own.into()), before))
            }
        };
        let screen = Self { printer: printer.clone(), keys, resized };
        screen.printer.data(ENTER)?;
        Ok(screen)
    }

    /// Returns the terminal's size as columns and rows.
    pub fn size(&self) -> (u16, u16) {
        match tcgetwinsize(std::io::stdout()) {
            Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col, size.ws_row),
            _ => (80, 24),
        }
    }

    /// Replaces the screen's contents with `text`. Lines beyond the last row are omitted.
    pub fn draw(&self, text: &str) -> Result<()> {
        let (_, rows) = self.size();
        // Erase the rest of each line. Omit the final newline, which would scroll the screen.
        let lines: Vec<String> =
            text.lines().take(rows.into()).map(|line| format!("{line}\x1b[K")).collect();
        self.printer.data(format!("\x1b[H{}\x1b[J", lines.join("\n")).as_bytes())
    }

    /// Waits until it is time to redraw. Returns `false` if the user quits.
    pub async fn wait(&mut self, every: Duration) -> bool {
        tokio::select! {
            // All branches are cancel-safe: a timer, signals, and a key read that the next call
            // resumes.
            () = tokio::time::sleep(every) => true,
            _ = self.resized.recv() => true,
            () = left(&mut self.keys) => false,
        }
    }

    /// Waits until the user quits.
    pub async fn left(&mut self) {
        left(&mut self.keys).await;
    }
}

async fn left(keys: &mut Option<(File, Termios)>) {
    let typed = async {
        let Some((keys, _)) = keys else { return std::future::pending().await };
        let mut key = [0];
        // End of input also quits.
        while matches!(keys.read(&mut key).await, Ok(1..)) {
            // 0x1b is Escape. 0x03 is Ctrl-C on a terminal that does not turn it into a signal.
            if matches!(key[0], b'q' | b'Q' | 0x1b | 0x03) {
                break;
            }
        }
    };
    tokio::select! {
        () = typed => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A terminal that is gone needs nothing.
        let _ = self.printer.data(LEAVE);
        if let Some((_, before)) = &self.keys {
            let _ = tcsetattr(std::io::stdin(), SetArg::TCSADRAIN, before);
        }
    }
}
