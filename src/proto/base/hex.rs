//! Bytes as hexadecimal digits.

use std::fmt;

/// Shows bytes as lower-case hexadecimal digits, two for each.
#[derive(Clone, Copy, Debug)]
pub struct Hex<'a>(pub &'a [u8]);

impl fmt::Display for Hex<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Streams write the id of each message, so that takes only one call of the formatter.
        self.0.chunks(32).try_for_each(|bytes| {
            let mut digits = [[0; 2]; 32];
            for (pair, byte) in digits.iter_mut().zip(bytes) {
                *pair =
                    [byte >> 4, byte & 15].map(|nibble| b"0123456789abcdef"[usize::from(nibble)]);
            }
            f.write_str(
                str::from_utf8(digits[..bytes.len()].as_flattened()).map_err(|_| fmt::Error)?,
            )
        })
    }
}

/// Reads hexadecimal digits. None if there is any other character, or an odd number of digits.
pub fn parse(digits: &str) -> Option<Vec<u8>> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16).and_then(|d| u8::try_from(d).ok());
    if !digits.len().is_multiple_of(2) {
        return None;
    }
    digits
        .as_bytes()
        .chunks_exact(2)
        .map(|pair| match pair {
            [high, low] => Some(digit(high)? << 4 | digit(low)?),
            _ => None,
        })
        .collect()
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
