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
    keyboard: Option<(File, Termios)>,
    resize_signal: Signal,
}

impl Screen {
    /// Takes over the terminal on stdout, and reads keys from stdin.
    pub fn open(printer: &Printer) -> Result<Self> {
        let failure_message = || "failed to set up the terminal".to_owned();
        let resize_signal =
            signal(SignalKind::window_change()).context(CliErrorKind::Failed, failure_message)?;

        let input = std::io::stdin();
        let keyboard = if input.is_terminal() {
            let saved_settings =
                tcgetattr(&input).context(CliErrorKind::Failed, failure_message)?;
            let mut unbuffered = saved_settings.clone();
            // Deliver keys immediately and without echo. Ctrl-C still raises a signal.
            unbuffered.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO);
            let stdin_copy = std::os::fd::AsFd::as_fd(&input).try_clone_to_owned();
            let stdin_copy = stdin_copy.context(CliErrorKind::Failed, failure_message)?;
            tcsetattr(&input, SetArg::TCSADRAIN, &unbuffered)
                .context(CliErrorKind::Failed, failure_message)?;
            Some((File::from_std(stdin_copy.into()), saved_settings))
        } else {
            None
        };

        let screen = Self { printer: printer.clone(), keyboard, resize_signal };
        screen.printer.write_stdout(ENTER)?;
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
        self.printer.write_stdout(format!("\x1b[H{}\x1b[J", lines.join("\n")).as_bytes())
    }

    /// Waits until it is time to redraw. Returns `false` if the user quits.
    pub async fn wait_for_redraw(&mut self, interval: Duration) -> bool {
        tokio::select! {
            // All branches are cancel-safe: a timer, signals, and a key read that the next call
            // resumes.
            () = tokio::time::sleep(interval) => true,
            _ = self.resize_signal.recv() => true,
            () = wait_for_quit(&mut self.keyboard) => false,
        }
    }

    /// Waits until the user quits.
    pub async fn wait_for_quit(&mut self) {
        wait_for_quit(&mut self.keyboard).await;
    }
}

async fn wait_for_quit(keyboard: &mut Option<(File, Termios)>) {
    let quit_key = async {
        let Some((keyboard, _)) = keyboard else { return std::future::pending().await };
        let mut key = [0];
        // End of input also quits.
        while matches!(keyboard.read(&mut key).await, Ok(1..)) {
            // 0x1b is Escape. 0x03 is Ctrl-C on a terminal that does not turn it into a signal.
            if matches!(key[0], b'q' | b'Q' | 0x1b | 0x03) {
                break;
            }
        }
    };

    tokio::select! {
        () = quit_key => {}
        _ = tokio::signal::ctrl_c() => {}
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // A terminal that is gone needs nothing.
        let _ = self.printer.write_stdout(LEAVE);
        if let Some((_, saved_settings)) = &self.keyboard {
            let _ = tcsetattr(std::io::stdin(), SetArg::TCSADRAIN, saved_settings);
        }
    }
}
