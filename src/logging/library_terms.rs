//! Advice in the words of the library.
//!
//! The machines advise an operator of the programs, who has CONFIG, signals and options. An application has methods
//! and settings in their place.

use std::borrow::Cow;
use std::fmt;

use crate::proto::machine::event::{Event, Field};

/// Phrases about the programs, each with that about the library. Longer ones come first.
const TERMS: [(&str, &str); 14] = [
    ("send this process SIGHUP", "pass it to set_seeds()"),
    ("send it SIGHUP", "pass it to set_seeds()"),
    ("send SIGHUP", "pass it to set_seeds()"),
    ("and SIGHUP", "with set_seeds()"),
    ("SIGHUP", "set_seeds()"),
    ("into CONFIG", "into the seed list"),
    (" in CONFIG", " in the seed list"),
    ("does CONFIG list", "does the seed list have"),
    ("CONFIG", "seed list"),
    ("--print-identity", "identity() returns it"),
    ("--key-file", "keys()"),
    ("--force-new-network", "forces_new_network"),
    ("remove it with DELETE /view", "remove it with operate()"),
    ("--unsigned-gossip", "signed(false)"),
];

/// Replaces those phrases. Each other option, such as `--data-dir`, is a setting of the same name.
pub(crate) fn in_library_terms(text: &str) -> String {
    let text = TERMS
        .iter()
        .fold(text.to_owned(), |text, (of_programs, own)| text.replace(of_programs, own));
    let word = |word: &str| match word.split_once("--") {
        Some((before @ ("" | "("), option)) => format!("{before}{}", option.replace('-', "_")),
        _ => word.to_owned(),
    };
    text.split(' ').map(word).collect::<Vec<_>>().join(" ")
}

/// Shows a line with its advice in the words of the library. The words to grep for stay.
pub(super) struct InLibraryTerms<'a>(pub &'a Event);

impl fmt::Display for InLibraryTerms<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.words())?;
        for (key, value) in self.0.fields() {
            let value = match (key, value) {
                ("reason" | "advice", Field::Text(text)) => {
                    Field::Text(Cow::Owned(in_library_terms(&text)))
                }
                (_, value) => value,
            };
            write!(f, " {key}={value}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::machine::event::Severity;

    #[test]
    fn advice_names_the_methods_of_the_library_and_other_text_stays() {
        let advice = "write the seeds in force into CONFIG, then send this process SIGHUP (--data-dir) at xn--a-b";
        let keys = vec![("key", "CONFIG --data-dir".to_owned()), ("advice", advice.to_owned())];
        let event = Event::Note { severity: Severity::Warn, what: "CONFIG is behind", keys };
        assert_eq!(
            InLibraryTerms(&event).to_string(),
            "CONFIG is behind key=\"CONFIG --data-dir\" advice=\"write the seeds in force into the seed list, \
             then pass it to set_seeds() (data_dir) at xn--a-b\""
        );
    }
}
