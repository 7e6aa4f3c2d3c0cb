//! Log lines with their advice in the words of the library. For example, advice that names
//! `PUT /view` for an operator names a method of the library instead.

use std::borrow::Cow;
use std::fmt;

use crate::proto::base::advice;
use crate::proto::machine::event::{Event, Field};

/// Shows a line with its advice in the words of the library. The words to grep for stay.
pub(super) struct InLibraryTerms<'a>(pub &'a Event);

impl fmt::Display for InLibraryTerms<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(event) = self;
        f.write_str(event.words())?;
        for (key, value) in event.fields() {
            let value = match (key, value) {
                ("reason" | "advice", Field::Text(text)) => {
                    Field::Text(Cow::Owned(advice::for_library(&text)))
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
        let keys =
            vec![("key", advice::REMOVED.to_owned()), ("advice", advice::REMOVED.to_owned())];
        let event = Event::Note { severity: Severity::Warn, what: "CONFIG is behind", keys };
        let line = InLibraryTerms(&event).to_string();
        assert!(line.starts_with("CONFIG is behind key=\"PUT /view with"), "{line}");
        assert!(line.contains(" advice=\"operate(OperatorCommand::Admit) with"), "{line}");
    }
}
