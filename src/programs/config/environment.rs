//! The environment variables of the options.

use std::ffi::OsStr;

use clap::builder::Resettable;
use clap::{Command, CommandFactory};

use super::attach_args::EVENT_VARIABLE;
use super::lock_args::{
    CLAIM_FENCE, CLAIM_INCOMPLETE, CLAIM_KEEPS_CHILDREN, CLAIM_LAST_HOLDER, CLAIM_OUTER,
    CLAIM_TOKEN,
};

/// Prefix of all variables.
const START: &str = "RUMORMILL_";
/// Prefix of variables that only tests set.
const PLANTED: &str = "RUMORMILL_PLANTED_";
/// Minimum similarity of a name that is suggested for a misspelt one, from 0 to 1.
const SIMILAR: f64 = 0.7;
/// The variables that `lock` sets for its command.
const CLAIM_VARIABLES: [&str; 6] = [
    CLAIM_TOKEN,
    CLAIM_FENCE,
    CLAIM_OUTER,
    CLAIM_KEEPS_CHILDREN,
    CLAIM_LAST_HOLDER,
    CLAIM_INCOMPLETE,
];

/// Returns the definition of a program's arguments. An empty variable counts as unset, because
/// environment files and container templates often leave variables empty.
pub fn command<A: CommandFactory>() -> Command {
    let is_empty = |name: &OsStr| std::env::var_os(name).is_some_and(|value| value.is_empty());
    A::command().mut_args(|arg| {
        if arg.get_env().is_some_and(is_empty) { arg.env(Resettable::Reset) } else { arg }
    })
}

/// Returns a warning for each variable that looks like an option and belongs to none of these
/// commands.
pub(crate) fn unknown_variables(commands: &[Command]) -> Vec<String> {
    let set = std::env::vars_os().filter_map(|(name, value)| {
        Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
    });
    unknown(commands, set)
}

/// As [`unknown_variables`], for these names and values. The warnings are sorted by name.
fn unknown(commands: &[Command], set: impl Iterator<Item = (String, String)>) -> Vec<String> {
    let options = commands.iter().flat_map(Command::get_opts);
    let known: Vec<&str> = options.filter_map(|option| option.get_env()?.to_str()).collect();

    let mut unknown: Vec<String> =
        set.filter(|(name, value)| is_unknown(name, value, &known)).map(|(name, _)| name).collect();
    unknown.sort();

    unknown.iter().map(|name| format!("{name} is no option; {}", advice(name, &known))).collect()
}

/// Whether a variable has the prefix of the options, but is none of the `known` ones and has no
/// other explanation.
fn is_unknown(name: &str, value: &str, known: &[&str]) -> bool {
    let is_of_tests = cfg!(feature = "planted") && name.starts_with(PLANTED);
    // `lock` and the handlers set variables for their commands, which may run this program.
    let is_for_command = CLAIM_VARIABLES.contains(&name) || name.starts_with(EVENT_VARIABLE);
    let is_known = is_of_tests || is_for_command || known.contains(&name);
    name.starts_with(START) && !is_known && !is_of_kubernetes(name, value)
}

/// Suggests the `known` variable that is most similar to `name`, if it is similar enough.
fn advice(name: &str, known: &[&str]) -> String {
    // Compare names without the `RUMORMILL_` prefix, which they all share.
    let rated = known
        .iter()
        .map(|known| (strsim::jaro(without_prefix(known), without_prefix(name)), known));
    match rated.max_by(|(one, _), (other, _)| one.total_cmp(other)) {
        Some((similarity, known)) if similarity > SIMILAR => {
            let option = without_prefix(known).to_lowercase().replace('_', "-");
            format!("write {known} (--{option}) if that is meant")
        }
        _ => "--help names the variable of each option".to_owned(),
    }
}

fn without_prefix(name: &str) -> &str {
    name.strip_prefix(START).unwrap_or(name)
}

/// Whether this is a Kubernetes service variable. A service named `rumormill` gives each pod
/// variables such as `RUMORMILL_SERVICE_HOST`.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
    let is_port = ["_TCP", "_UDP", "_SCTP"].iter().any(|protocol| name.contains(protocol));
    is_port || name.contains("_SERVICE_") || (name.ends_with("_PORT") && value.contains("://"))
}

#[cfg(test)]
mod tests {
    use super::super::{AttachArgs, PeerArgs, SeedArgs};
    use super::*;

    #[test]
    fn an_unknown_variable_is_reported_with_the_nearest_option() {
        for (name, value, says) in [
            ("RUMORMILL_PROBE_TIMOUT", "", Some("RUMORMILL_PROBE_TIMEOUT (--probe-timeout)")),
            ("RUMORMILL_LOGLEVEL", "debug", Some("RUMORMILL_LOG_LEVEL (--log-level)")),
            ("RUMORMILL_XYZZY", "", Some("--help")),
            ("RUMORMILL_PORT", "6000", Some("RUMORMILL_PORT is no option")),
            ("RUMORMILL_PORT", "tcp://10.0.0.1:5000", None),
            ("RUMORMILL_SEED_SERVICE_HOST", "10.0.0.1", None),
            ("RUMORMILL_PORT_5000_TCP_PROTO", "tcp", None),
            ("RUMORMILL_LINKS", "3", None),
            ("RUMORMILL_MAX_MEMBERS", "3", None),
            ("RUMORMILL_JSON", "1", None),
            ("PATH", "/bin", None),
        ] {
            let commands = [SeedArgs::command(), PeerArgs::command(), AttachArgs::command()];
            let told = unknown(&commands, [(name.to_owned(), value.to_owned())].into_iter());
            let expected = says.is_some();
            assert_eq!(told.len(), usize::from(expected), "{name}={value}: {told:?}");
            assert!(told.iter().all(|told| told.contains(says.unwrap_or_default())), "{told:?}");
        }
    }
}
