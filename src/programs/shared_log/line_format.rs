//! Formats a record as one line of limited length. Control characters are replaced, and long lines
//! are truncated with `...(+N more)`.

use std::borrow::Cow;
use std::ops::Range;

/// The place at which a record is truncated.
struct Cut {
    /// The byte offset of the first part that is left out.
    at: usize,
    /// The N of `...(+N more)`: the number of omitted elements of a list, or else of bytes.
    omitted: usize,
}

/// Appends a log record to `to` as one line of at most `limit` bytes, newline included. A longer
/// record is truncated, and ends with `...(+N more)`.
///
/// A list (`key=a,b,c`) is truncated between elements, and N counts the omitted elements. Other
/// text is truncated between characters, and N counts the omitted bytes.
pub(super) fn line(record: &str, limit: usize, to: &mut String) {
    let record = printable(record);
    let room = limit.saturating_sub(1); // the newline
    if record.len() <= room {
        to.push_str(&record);
        to.push('\n');
        return;
    }

    // N is not known yet, but never exceeds the record's length. So reserve room for that suffix.
    let longest_suffix = omission_suffix(record.len()).len();
    let at = floor_char_boundary(&record, room.saturating_sub(longest_suffix));
    let cut = match list_around(&record, at) {
        Some(start) => between_elements(&record, start, at),
        None => Cut { at, omitted: record.len() - at },
    };

    to.push_str(record.get(..cut.at).unwrap_or_default());
    to.push_str(&omission_suffix(cut.omitted));
    to.push('\n');
}

fn omission_suffix(more: usize) -> String {
    format!("...(+{more} more)")
}

/// Replaces control characters, so that no record can break its line or control a terminal.
fn printable(record: &str) -> Cow<'_, str> {
    // Nearly all records are plain ASCII, which is faster to check.
    let is_plain = record.bytes().fold(true, |so_far, byte| so_far & (b' '..=b'~').contains(&byte));
    if !is_plain && record.chars().any(char::is_control) {
        Cow::Owned(record.chars().map(|c| if c.is_control() { ' ' } else { c }).collect())
    } else {
        Cow::Borrowed(record)
    }
}

/// Returns the last character boundary at or before `at`.
fn floor_char_boundary(text: &str, at: usize) -> usize {
    (0..=at.min(text.len())).rev().find(|&i| text.is_char_boundary(i)).unwrap_or(0)
}

/// If byte offset `at` is inside an unquoted list, returns the offset of the list's first element.
/// In `key=a,b,c`, that is the offset of `a`.
fn list_around(record: &str, at: usize) -> Option<usize> {
    let word = word_around(record, at)?;
    let value_start = word.start + record.get(word.clone())?.find('=')? + 1;
    let value = record.get(value_start..word.end)?;

    let is_in_value = value_start <= at;
    let is_list = !value.starts_with('"') && value.contains(',');
    (is_in_value && is_list).then_some(value_start)
}

/// Returns the byte range of the word of a log record around offset `at`, such as `key="a b"`. A
/// space in quotes does not end a word. None if `at` is the space between two words.
fn word_around(record: &str, at: usize) -> Option<Range<usize>> {
    let mut start = 0;
    let mut quoted = false;
    let mut escaped = false;
    for (offset, letter) in record.char_indices() {
        match letter {
            _ if escaped => escaped = false,
            '\\' if quoted => escaped = true,
            '"' if quoted => quoted = false,
            // A quote opens only at the start of a value, as in `key="a b"`.
            '"' if record.get(..offset).is_some_and(|before| before.ends_with('=')) => {
                quoted = true
            }
            ' ' if !quoted && offset == at => return None,
            ' ' if !quoted && offset > at => return Some(start..offset),
            ' ' if !quoted => start = offset + 1,
            _ => {}
        }
    }
    Some(start..record.len())
}

/// Finds where to truncate the list that begins at `start`: the last element boundary at or before
/// `at`.
fn between_elements(record: &str, start: usize, at: usize) -> Cut {
    let list = record.get(start..).unwrap_or_default();
    let list = list.split(' ').next().unwrap_or_default();

    // An element is kept if the comma after it is not beyond `at`.
    let mut cut_at = start;
    let mut elements = 1;
    let mut kept = 0;
    for (offset, _) in list.match_indices(',') {
        elements += 1;
        if start + offset <= at {
            cut_at = start + offset;
            kept += 1;
        }
    }
    Cut { at: cut_at, omitted: elements - kept }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn line(record: &str, limit: usize) -> String {
        let mut line = String::new();
        super::line(record, limit, &mut line);
        line
    }

    #[test]
    fn a_short_record_stays_as_it_is() {
        assert_eq!(line("peer list size=3", 17), "peer list size=3\n");
        assert_eq!(line("", 10), "\n");
    }

    #[test]
    fn control_characters_cannot_break_the_line() {
        assert_eq!(line("a\nb\r\u{1b}[31mc\u{85}d", 100), "a b  [31mc d\n");
    }

    #[test]
    fn a_list_is_cut_between_elements_and_counts_elements() {
        // There is room for 60 - 1 - "...(+91 more)" = 46 bytes, one byte short of the end of the
        // fourth address.
        let record = format!("x peers={} incarnation=7", ["127.0.0.1"; 8].join(","));
        assert_eq!(line(&record, 60), "x peers=127.0.0.1,127.0.0.1,127.0.0.1...(+5 more)\n");
        assert_eq!(
            line(&record, 62),
            "x peers=127.0.0.1,127.0.0.1,127.0.0.1,127.0.0.1...(+4 more)\n"
        );
    }

    #[test]
    fn a_list_whose_first_element_does_not_fit_counts_all() {
        assert_eq!(
            line("x peers=aaaaaaaaaaaa,bbbbbbbbbbbbbbbbbbbbb", 26),
            "x peers=...(+2 more)\n"
        );
    }

    #[test]
    fn other_text_is_cut_between_characters_and_counts_bytes() {
        assert_eq!(line(&"é".repeat(20), 20), "ééé...(+34 more)\n");
        let quoted = format!("x reason=\"{}\"", "a, b, ".repeat(10));
        assert_eq!(line(&quoted, 40), "x reason=\"a, b, a, b, a, b...(+45 more)\n");
    }

    #[test]
    fn a_cut_behind_a_list_counts_bytes() {
        let record = format!("x peers=a,b,c text={}", "z".repeat(40));
        assert_eq!(line(&record, 40), "x peers=a,b,c text=zzzzzzz...(+33 more)\n");
    }

    proptest! {
        #[test]
        fn every_line_fits_has_one_newline_and_keeps_its_prefix(
            record in "[a-c=,\" \\\\é\\n]{0,200}",
            limit in 20usize..120,
        ) {
            let cut = line(&record, limit);
            prop_assert!(cut.len() <= limit, "{} bytes: {cut:?}", cut.len());
            prop_assert!(cut.ends_with('\n') && cut.matches('\n').count() == 1);
            let plain = printable(&record);
            let body = cut.trim_end_matches('\n');
            if plain.len() < limit {
                prop_assert_eq!(body, plain.as_ref());
            } else {
                let (kept, more) = body.rsplit_once("...(+").unwrap();
                prop_assert!(plain.starts_with(kept));
                let more: usize = more.strip_suffix(" more)").unwrap().parse().unwrap();
                prop_assert!(more >= 1 && more <= plain.len() - kept.len());
            }
        }

        #[test]
        fn a_cut_list_accounts_for_every_element(count in 1usize..300, limit in 60usize..2_000) {
            let peers: Vec<String> = (0..count).map(|i| format!("10.0.0.1:{}", 1_000 + i)).collect();
            let record = format!("peer list received size={count} peers={}", peers.join(","));
            let cut = line(&record, limit);
            let body = cut.trim_end_matches('\n');
            let (_, list) = body.split_once("peers=").unwrap();
            let (kept, left_out) = match list.split_once("...(+") {
                Some((kept, more)) => (kept, more.strip_suffix(" more)").unwrap().parse().unwrap()),
                None => (list, 0usize),
            };
            let kept: Vec<&str> = kept.split(',').filter(|e| !e.is_empty()).collect();
            prop_assert_eq!(kept.len() + left_out, count);
            prop_assert!(kept.iter().zip(&peers).all(|(a, b)| a == b));
        }
    }
}
