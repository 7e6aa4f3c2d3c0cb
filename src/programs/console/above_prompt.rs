//! Writes the log above the line that is being edited.
//!
//! rustyline has a printer for that. But it hands each line to the editor, so a line that comes
//! just as the editor returns would stay unseen until the next prompt.

use std::io::{self, Write};
use std::sync::{Mutex, MutexGuard};

use unicode_width::UnicodeWidthChar;

use crate::proto::base::mutex::lock;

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
pub(crate) fn set_line(line: &str, cursor: usize) {
    let mut edited = edited();
    let prompt = edited.take().map(|edited| edited.prompt).unwrap_or_default();
    *edited = Some(Edited { prompt, line: line.to_owned(), cursor });
}

/// Notes the prompt that the editor is about to show. A search of the history has its own.
pub(crate) fn set_prompt(prompt: &str) {
    if let Some(edited) = &mut *edited() {
        prompt.clone_into(&mut edited.prompt);
    }
}

/// Notes that the editor has returned.
pub(crate) fn end_line() {
    *edited() = None;
}

/// The place of the cursor after a text is printed.
struct TextEnd {
    /// The row, counted from 0 at the start of the text.
    row: usize,
    /// The line break that is due if the text ends at the right margin. Otherwise empty.
    line_break: &'static str,
}

/// Computes the row in which `text` ends on a terminal that wraps lines after `columns`. The caller
/// moves the cursor up by that many rows to redraw the text.
fn end_of(text: &str, columns: usize) -> TextEnd {
    let mut row = 0;
    let mut column = 0;
    for letter in text.chars() {
        // A tab reaches to the next multiple of 8.
        let width = if letter == '\t' { 8 - column % 8 } else { letter.width().unwrap_or(0) };
        column += width;

        // A letter that does not fit begins the next row.
        if letter == '\n' || column > columns {
            row += 1;
            column = width;
        }
    }

    // At the right margin a terminal wraps only with the next letter. The caller prints
    // `line_break` to move the cursor to the next row now.
    if column == columns {
        TextEnd { row: row + 1, line_break: "\n" }
    } else {
        TextEnd { row, line_break: "" }
    }
}

/// Moves the cursor to the start of the row that is this many rows higher.
fn up(rows: usize) -> String {
    if rows == 0 { "\r".to_owned() } else { format!("\r\x1b[{rows}A") }
}

impl Edited {
    /// The output that erases the line, shows `text` in its place, and draws the line again below.
    fn below(&self, text: &str, columns: usize) -> String {
        let before_cursor = self.line.get(..self.cursor).unwrap_or(&self.line);
        let before_cursor = format!("{}{before_cursor}", self.prompt);
        let whole = format!("{}{}", self.prompt, self.line);
        let cursor = end_of(&before_cursor, columns);
        let end = end_of(&whole, columns);

        // Go to the start of the prompt. `ESC [ J` erases the screen from there on.
        let mut output = format!("{}\x1b[J{text}{whole}{}", up(cursor.row), end.line_break);

        // Printing the part before the cursor once more puts the cursor back in its place.
        if before_cursor != whole {
            output += &format!("{}{before_cursor}{}", up(end.row), cursor.line_break);
        }
        output
    }
}

/// Writes whole lines above the prompt.
pub(crate) struct AbovePrompt;

impl Write for AbovePrompt {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        let size = terminal_size::terminal_size_of(io::stdout());
        let columns = size.map_or(DEFAULT_COLUMNS, |(width, _)| width.0.into());

        let text = String::from_utf8_lossy(lines);
        let edited = edited();
        let output = edited.as_ref().map(|edited| edited.below(&text, columns));

        let mut stdout = io::stdout().lock();
        stdout.write_all(output.as_deref().unwrap_or(&text).as_bytes())?;
        stdout.flush()?;
        Ok(lines.len())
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
