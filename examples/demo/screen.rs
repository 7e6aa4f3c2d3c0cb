//! Prints the demo: aligned rows, colours if they are wanted, and a line with the current progress.

use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

/// The kind of a text, which selects its colour.
#[derive(Clone, Copy)]
pub enum Style {
    Plain,
    Dim,
    Title,
    Seed,
    Peer,
    Good,
    Bad,
}

/// Without a terminal the progress is printed at most this often.
const PRINT_INTERVAL: Duration = Duration::from_secs(1);
/// On a terminal the progress line is redrawn this often.
const REDRAW_INTERVAL: Duration = Duration::from_millis(80);

/// The standard output of the demo.
pub struct Screen {
    has_colour: bool,
    /// Whether the output is a terminal that understands escape codes.
    is_terminal: bool,
    /// Whether the last line shows the progress, and has to be erased before other output.
    progress_shown: bool,
    /// The time of the last output, from which the pause before the next progress counts.
    last_progress: Instant,
}

impl Screen {
    pub fn new() -> Self {
        // The old console of Windows prints escape codes as text. Windows Terminal sets this
        // variable.
        let has_escapes = cfg!(unix) || std::env::var_os("WT_SESSION").is_some();
        let is_terminal = has_escapes && std::io::stdout().is_terminal();

        let no_colour = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let has_colour = is_terminal && !no_colour;
        Self { has_colour, is_terminal, progress_shown: false, last_progress: Instant::now() }
    }

    /// Wraps a text in the escape codes of its style, if the screen has colours.
    pub fn paint(&self, style: Style, text: &str) -> String {
        let code = match style {
            Style::Plain => return text.to_owned(),
            Style::Dim => "2",
            Style::Title => "1",
            Style::Seed => "35",
            Style::Peer => "36",
            Style::Good => "32",
            Style::Bad => "31",
        };
        if self.has_colour { format!("\x1b[{code}m{text}\x1b[0m") } else { text.to_owned() }
    }

    /// Prints a line, which replaces the progress line if one is shown.
    pub fn line(&mut self, text: &str) {
        let clear = if self.progress_shown { "\r\x1b[K" } else { "" };
        self.progress_shown = false;
        self.last_progress = Instant::now();

        // The reader may have closed the pipe. The demo goes on, because it must end its processes.
        let _ = writeln!(std::io::stdout(), "{clear}{text}");
    }

    pub fn title(&mut self, text: &str, explanation: &str) {
        self.line("");
        let title = self.paint(Style::Title, text);
        self.line(&title);
        for line in explanation.lines() {
            let line = self.paint(Style::Dim, line);
            self.line(&line);
        }
    }

    /// Prints one event with its time and node.
    pub fn row(&mut self, when: &str, node: &str, style: Style, what: &str) {
        let when = self.paint(Style::Dim, &format!("{when:>10}"));
        // The seeds are named S1, S2 and so on.
        let node_style = if node.starts_with('S') { Style::Seed } else { Style::Peer };
        let node = self.paint(node_style, &format!("{node:<3}"));
        let what = self.paint(style, what);
        self.line(&format!("{when}  {node} {what}"));
    }

    /// Shows the current progress, unless the last output is too recent. A terminal has one line
    /// for it, which is overwritten. Other outputs get a new line each time.
    pub fn progress(&mut self, text: &str) {
        let pause = if self.is_terminal { REDRAW_INTERVAL } else { PRINT_INTERVAL };
        if self.last_progress.elapsed() < pause {
            return;
        }
        self.last_progress = Instant::now();

        if self.is_terminal {
            self.progress_shown = true;
            let text = self.paint(Style::Dim, &format!("{:>15} ... {text}", ""));
            let _ = write!(std::io::stdout(), "\r\x1b[K{text}");
            let _ = std::io::stdout().flush();
        } else {
            let _ = writeln!(std::io::stdout(), "{:>15} ... {text}", "");
        }
    }
}

/// Formats a duration: 1.2 ms, 340 ms, 2.1 s.
pub fn time(duration: Duration) -> String {
    let ms = duration.as_secs_f64() * 1e3;
    match ms {
        ms if ms < 10.0 => format!("{ms:.1} ms"),
        ms if ms < 1_000.0 => format!("{ms:.0} ms"),
        ms => format!("{:.1} s", ms / 1e3),
    }
}
