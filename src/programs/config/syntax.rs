//! Helpers around clap that the command line and the prompt share.

use clap::Command;

/// Whether the option with this long name has its value in the next word. The option may be one of
/// a subcommand.
pub(crate) fn takes_next_word(command: &Command, name: &str) -> bool {
    match command.get_arguments().find(|option| option.get_long() == Some(name)) {
        Some(option) => option.get_action().takes_values() && !option.is_require_equals_set(),
        None => command.get_subcommands().any(|command| takes_next_word(command, name)),
    }
}

/// Shortens clap's message to one line: what is wrong, and the tips.
pub(crate) fn condensed(message: &str) -> String {
    let mut line = String::new();
    for part in message.lines().map(str::trim) {
        // clap's tip about values that look like options would mislead, because such a word is
        // mostly a misspelt option.
        if part.starts_with("tip: to pass ") {
            continue;
        }

        // The rest of the message is the usage and a pointer to the help.
        if part.starts_with("Usage:") || part.starts_with("For more information") {
            break;
        }

        let part = part.strip_prefix("error: ").unwrap_or(part);
        let (separator, part) = match part.strip_prefix("tip: ") {
            Some(tip) => ("; ", tip),
            None => (" ", part),
        };
        if !line.is_empty() && !part.is_empty() {
            line.push_str(separator);
        }
        line.push_str(part);
    }
    line
}
