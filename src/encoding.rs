//! Decodes the files and the piped input of users.

use std::io::{self, BufRead, BufReader, Read};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// Bytes that are decoded at once: as many as a pipe holds.
const BUFFER: usize = 64 << 10;
/// A byte that UTF-8 never has.
const INVALID: u8 = 0xff;

/// Reads a text as UTF-8. A byte order mark chooses the encoding of `input`, and is left out.
/// Windows PowerShell, for example, writes UTF-16 with a mark.
///
/// Bytes that are no text stay invalid, so that the caller can refuse their line and go on.
pub(crate) fn decoded<R: Read>(input: R) -> BufReader<Decoded<R>> {
    let input = BufReader::with_capacity(BUFFER, input);
    let decoded = Decoded { input, decoder: UTF_8.new_decoder(), has_ended: false };
    BufReader::with_capacity(BUFFER, decoded)
}

/// An input that may be text or any other bytes.
#[cfg(feature = "programs")]
pub(crate) struct Input {
    pub reader: Box<dyn BufRead>,
    /// Whether it began with a byte order mark, and is therefore [`decoded`].
    pub is_text: bool,
}

/// Reads an input with a byte order mark as [`decoded`] does, and any other one unchanged. Waits for
/// its first bytes.
#[cfg(feature = "programs")]
pub(crate) fn decoded_if_marked(input: impl Read + 'static) -> io::Result<Input> {
    const LONGEST_MARK: u64 = 3;

    // No mark has a line feed, so a short first line does not wait for further bytes.
    let mut input = BufReader::with_capacity(BUFFER, input);
    let mut start = Vec::new();
    input.by_ref().take(LONGEST_MARK).read_until(b'\n', &mut start)?;
    let is_text = encoding_rs::Encoding::for_bom(&start).is_some();

    // Bytes that have arrived together are also returned together.
    start.extend_from_slice(input.buffer());
    let whole = io::Cursor::new(start).chain(input.into_inner());
    let reader: Box<dyn BufRead> = if is_text {
        Box::new(decoded(whole))
    } else {
        Box::new(BufReader::with_capacity(BUFFER, whole))
    };
    Ok(Input { reader, is_text })
}

/// The reader behind [`decoded`], whose buffer always has room for a character. The reader of
/// `encoding_rs_io` would hold a short first line of a pipe back, until three bytes have arrived.
pub(crate) struct Decoded<R> {
    input: BufReader<R>,
    decoder: Decoder,
    has_ended: bool,
}

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // The last byte is reserved for `INVALID`.
        let room = buffer.len() - 1;
        while !self.has_ended {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let text = &mut buffer[..room];
            let (result, read, written) =
                self.decoder.decode_to_utf8_without_replacement(bytes, text, is_last);
            self.input.consume(read);
            self.has_ended = is_last;

            if let DecoderResult::Malformed(..) = result {
                buffer[written] = INVALID;
                return Ok(written + 1);
            }
            if written > 0 {
                return Ok(written);
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_chooses_the_encoding_and_invalid_bytes_stay_invalid() {
        for (bytes, expected) in [
            (&b"\xef\xbb\xbfa\xc3\xbc"[..], "aü".as_bytes()),
            (b"\xff\xfea\0\xfc\0", "aü".as_bytes()),
            (b"\xfe\xff\0a\0\xfc", "aü".as_bytes()),
            (b"", b""),
            (b"caf\xe9\nb", b"caf\xff\nb"),
            (b"\xff\xfea\0b", b"a\xff"),
        ] {
            // A pipe may deliver its bytes in any pieces.
            for cut in 0..=bytes.len() {
                let mut text = Vec::new();
                decoded(bytes[..cut].chain(&bytes[cut..])).read_to_end(&mut text).unwrap();
                assert_eq!(text, expected, "{bytes:?} cut at {cut}");
            }
        }
    }
}
