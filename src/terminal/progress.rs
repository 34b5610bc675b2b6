//! Shows the progress of long work on stderr: a bar on a terminal, otherwise a line every few
//! seconds.

use crate::{numbers, output};
use crossterm::terminal;
use std::fmt::Display;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

/// The progress of work with a known number of steps, or with a known percentage.
pub struct ProgressDisplay {
    is_terminal: bool,
    /// `None` if the progress is a percentage.
    steps: Option<u64>,
    done: u64,
    now: String,
    /// Time of the last line. `None` writes the first line at once.
    told: Option<Instant>,
}

/// Interval between two lines if there is no terminal.
const LINE_INTERVAL: Duration = Duration::from_secs(5);

/// Length of the whole bar in characters.
const BAR_WIDTH: u16 = 30;

/// Erases the line on a terminal.
const ERASE: &str = "\r\x1b[K";

impl ProgressDisplay {
    /// Progress in so many steps. `None` means percent of work that other processes do: then the
    /// first line appears at once, so that the user knows why the command waits.
    #[must_use]
    pub fn new(steps: Option<u64>) -> Self {
        let told = steps.map(|_| Instant::now());
        Self { is_terminal: io::stderr().is_terminal(), steps, done: 0, now: String::new(), told }
    }

    /// Names the step that begins.
    pub fn start_step(&mut self, step: String) {
        self.now = step;
        self.draw();
    }

    /// Sets the number of finished steps or the percentage. Each stage of the work starts again at
    /// zero.
    pub fn set_done(&mut self, done: u64) {
        self.done = done;
        self.draw();
        let is_time = self.told.is_none_or(|told| told.elapsed() >= LINE_INTERVAL);
        if !self.is_terminal && is_time {
            self.told = Some(Instant::now());
            output::note(self.line());
        }
    }

    /// Prints a message without disturbing the bar.
    pub fn print(&self, message: impl Display) {
        self.erase();
        output::note(message);
        self.draw();
    }

    fn line(&self) -> String {
        match self.steps {
            Some(steps) => format!("{} of {steps}: {}", self.done, self.now),
            None => format!("{}%  {}", self.done, self.now),
        }
    }

    fn draw(&self) {
        if self.is_terminal {
            let part = self.done as f64 / self.steps.unwrap_or(100) as f64;
            let bar = numbers::bar(part, BAR_WIDTH);
            let line = output::escape_invisible(&self.line());
            let line = format!("{bar:<width$}  {line}", width = BAR_WIDTH.into());
            // Only the last row of a longer line could be erased.
            let width = terminal::size().map_or(80, |(columns, _)| usize::from(columns));
            let line: String = line.chars().take(width.saturating_sub(1)).collect();
            // If stderr is closed, nobody can read the line.
            let _ = write!(io::stderr(), "{ERASE}{line}");
        }
    }

    fn erase(&self) {
        if self.is_terminal {
            let _ = write!(io::stderr(), "{ERASE}");
        }
    }
}

impl Drop for ProgressDisplay {
    fn drop(&mut self) {
        self.erase();
    }
}
