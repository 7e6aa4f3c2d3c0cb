//! Bytes as hexadecimal digits.

use std::fmt;

/// Shows bytes as lower-case hexadecimal digits, two for each.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hex<'a>(pub &'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Streams write the id of each message. So 32 bytes, the length of an id, take only one
        // call of the formatter.
        for bytes in self.0.chunks(32) {
            let mut pairs = [[0; 2]; 32];
            for (pair, byte) in pairs.iter_mut().zip(bytes) {
                *pair = [digit_of(byte >> 4), digit_of(byte & 15)];
            }

            let digits = pairs[..bytes.len()].as_flattened();
            f.write_str(str::from_utf8(digits).map_err(|_| fmt::Error)?)?;
        }
        Ok(())
    }
}

/// The ASCII digit for a number below 16.
fn digit_of(nibble: u8) -> u8 {
    b"0123456789abcdef"[usize::from(nibble)]
}

/// The number that an ASCII digit stands for. None if it is no hexadecimal digit.
fn nibble_of(digit: u8) -> Option<u8> {
    let nibble = char::from(digit).to_digit(16)?;
    u8::try_from(nibble).ok()
}

/// Reads hexadecimal digits. None if there is any other character, or an odd number of digits.
pub(crate) fn parse(digits: &str) -> Option<Vec<u8>> {
    let (pairs, []) = digits.as_bytes().as_chunks() else { return None };
    pairs.iter().map(|[high, low]| Some(nibble_of(*high)? << 4 | nibble_of(*low)?)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_round_trips_and_rejects_other_text() {
        let bytes: Vec<u8> = (0..=255).collect();
        assert_eq!(parse(&Hex(&bytes).to_string()), Some(bytes));
        assert_eq!(parse("0aFf"), Some(vec![10, 255]));
        for wrong in ["0", "0g", "é"] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
