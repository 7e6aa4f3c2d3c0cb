//! Ids, keys and digests as hexadecimal digits.

/// Reads exactly two digits for each of `N` bytes. None for any other text.
pub(crate) fn parse<const N: usize>(digits: &str) -> Option<[u8; N]> {
    // const-hex would also accept a leading `0x`.
    if digits.len() != 2 * N {
        return None;
    }
    const_hex::decode_to_array(digits).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_digits_of_all_bytes_are_read() {
        assert_eq!(parse("0aFf"), Some([10, 255]));
        for wrong in ["", "0a", "0aF", "0aFf00", "0aFg", "0aé", "0x0a", "0x0aFf"] {
            assert_eq!(parse::<2>(wrong), None, "{wrong}");
        }
    }
}
