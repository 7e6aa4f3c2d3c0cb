//! Writes the log above the line that is being edited.
//!
//! rustyline has a printer for that. But with it, rustyline 18 stops reading after the first of
//! several keys that arrive together, as pasted ones do. The fix in rustyline 19 needs Rust 1.95.

use crate::proto::base::mutex::lock;
use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard};

use unicode_width::UnicodeWidthChar;

/// Width in columns of a terminal that reports none. rustyline assumes the same.
const DEFAULT_COLUMNS: usize = 80;

/// The content of the line editor.
#[derive(Debug)]
struct Edited {
    prompt: String,
    line: String,
    /// Byte offset of the cursor in `line`.
    cursor: usize,
}

/// None while no line is being edited. A process has only one terminal.
static EDITED: Mutex<Option<Edited>> = Mutex::new(None);

fn edited() -> MutexGuard<'static, Option<Edited>> {
    lock(&EDITED)
}

/// Notes the line that the editor is about to show.
pub fn set_line(line: &str, cursor: usize) {
    let mut edited = edited();
    let prompt = edited.take().map(|edited| edited.prompt).unwrap_or_default();
    *edited = Some(Edited { prompt, line: line.to_owned(), cursor });
}

/// Notes the prompt that the editor is about to show. A search of the history has its own.
pub fn set_prompt(prompt: &str) {
    if let Some(edited) = &mut *edited() {
        prompt.clone_into(&mut edited.prompt);
    }
}

/// Notes that the editor has returned.
pub fn end_line() {
    *edited() = None;
}

/// The row in which the cursor is after `text`, and the line break that is due if the text ends at
/// the right margin.
fn end_of(text: &str, columns: usize) -> (usize, &'static str) {
    let (mut row, mut column) = (0, 0);
    for letter in text.chars() {
        let width = if letter == '\t' { 8 - column % 8 } else { letter.width().unwrap_or(0) };
        column += width;
        if letter == '\n' || column > columns {
            (row, column) = (row + 1, width);
        }
    }
    if column == columns { (row + 1, "\n") } else { (row, "") }
}

/// Moves the cursor to the start of the row that is this many rows higher.
fn up(rows: usize) -> String {
    if rows == 0 { "\r".to_owned() } else { format!("\r\x1b[{rows}A") }
}

impl Edited {
    /// The output that erases the line, shows `text` in its place, and draws the line again below.
    fn below(&self, text: &str, columns: usize) -> String {
        let before = self.line.get(..self.cursor).unwrap_or(&self.line);
        let [whole, before] = [&self.line, before].map(|part| format!("{}{part}", self.prompt));
        let (last_row, last_break) = end_of(&whole, columns);
        let (cursor_row, cursor_break) = end_of(&before, columns);
        let mut output = format!("{}\x1b[J{text}{whole}{last_break}", up(cursor_row));
        if before != whole {
            output += &format!("{}{before}{cursor_break}", up(last_row));
        }
        output
    }
}

/// Writes whole lines above the prompt.
pub struct AbovePrompt;

impl Write for AbovePrompt {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let size = terminal_size::terminal_size_of(io::stdout());
        let columns = size.map_or(DEFAULT_COLUMNS, |(width, _)| width.0.into());
        let (text, edited) = (String::from_utf8_lossy(lines), edited());
        let output = edited.as_ref().map(|edited| edited.below(&text, columns));
        let mut stdout = io::stdout().lock();
        stdout.write_all(output.as_deref().unwrap_or(&text).as_bytes())?;
        stdout.flush().map(|()| lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_input_line_and_cursor_are_redrawn_even_if_the_line_wraps() {
        for (line, cursor, expected) in [
            ("", 0, "\r\x1b[Jlog\n> "),
            ("ab", 1, "\r\x1b[Jlog\n> ab\r> a"),
            ("abcd", 4, "\r\x1b[1A\x1b[Jlog\n> abcd\n"),
            ("a界界", 1, "\r\x1b[Jlog\n> a界界\r\x1b[1A> a"),
            ("a\nb", 3, "\r\x1b[1A\x1b[Jlog\n> a\nb"),
        ] {
            let edited = Edited { prompt: "> ".into(), line: line.into(), cursor };
            assert_eq!(edited.below("log\n", 6), expected, "{line:?}");
        }
    }
}
