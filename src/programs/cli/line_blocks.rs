//! Reads the input of `publish --lines` in blocks: the whole lines that have arrived together.

use std::io::{self, BufRead, Read};

use memchr::memchr_iter;

use crate::client::Payloads;
use crate::encoding::{Input, decoded_if_marked};
use crate::proto::gossip::MAX_PAYLOAD;

/// Maximum number of lines in one block, and in one request: four full batches.
pub(super) const MAX_LINES: usize = 4_096;

/// The lines of an input.
pub(super) struct LineBlocks {
    input: Input,
    /// The number of lines that were read, including empty ones.
    count: usize,
}

impl LineBlocks {
    /// Waits for the first bytes of `input`, which show its encoding.
    pub(super) fn open(input: impl Read + 'static) -> Result<Self, String> {
        Ok(Self { input: decoded_if_marked(input).map_err(unreadable)?, count: 0 })
    }

    /// Waits for a line, and returns it with those that follow without a wait. Empty lines are left
    /// out, so a block may be empty. None at the end of the input.
    pub(super) fn next(&mut self) -> Result<Option<Payloads>, String> {
        let mut arrived = self.input.reader.fill_buf().map_err(unreadable)?;
        if arrived.is_empty() {
            return Ok(None);
        }

        // The lines before a faulty one are still published, so the block ends there.
        if self.input.is_text {
            arrived = arrived.utf8_chunks().next().map_or(&[], |chunk| chunk.valid().as_bytes());
        }

        let ends = memchr_iter(b'\n', arrived).take(MAX_LINES);
        let Some((index, end)) = ends.enumerate().last() else {
            return self.next_line().map(Some);
        };
        let payloads = payloads_of(&arrived[..=end]);
        self.input.reader.consume(end + 1);
        self.count += index + 1;
        Ok(Some(payloads))
    }

    /// Reads one line whose end has not arrived yet, and which may be long or faulty.
    fn next_line(&mut self) -> Result<Payloads, String> {
        self.count += 1;
        let limit = MAX_PAYLOAD + "\r\n".len();
        let mut line = Vec::new();
        let read = self.input.reader.by_ref().take(limit as u64).read_until(b'\n', &mut line);
        read.map_err(unreadable)?;

        line.pop_if(|last| *last == b'\n');
        let length = line.strip_suffix(b"\r").unwrap_or(&line).len();
        let number = self.count;
        if length > MAX_PAYLOAD {
            return Err(format!(
                "line {number} is too long: a message has at most {MAX_PAYLOAD} bytes"
            ));
        }
        if self.input.is_text && str::from_utf8(&line).is_err() {
            return Err(format!(
                "line {number} is not valid in the encoding that the input's byte order mark names"
            ));
        }

        line.push(b'\n');
        Ok(payloads_of(&line))
    }
}

fn unreadable(error: io::Error) -> String {
    format!("stdin cannot be read: {error}")
}

/// The payloads for whole lines: each non-empty one, without its ending. If any of them is not
/// UTF-8, all are sent in Base64, so that they still share a request. The same holds if escapes
/// make them too long for one.
fn payloads_of(lines: &[u8]) -> Payloads {
    let mut start = 0;
    let ranges = memchr_iter(b'\n', lines).filter_map(move |end| {
        let has_return = lines[start..end].ends_with(b"\r");
        let range = start..end - usize::from(has_return);
        start = end + 1;
        (!range.is_empty()).then_some(range)
    });

    let text = str::from_utf8(lines).ok();
    text.map(|text| Payloads::of_texts(ranges.clone().map(|range| &text[range])))
        .filter(|texts| texts.bytes() <= MAX_PAYLOAD)
        .unwrap_or_else(|| Payloads::of_bytes(ranges.map(|range| &lines[range])))
}
