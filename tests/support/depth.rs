//! The two sizes of a test. `cargo deep` chooses the deep one, and `cargo test` the quick one
//! (docs/testing.md).
//!
//! The deep size has hundreds of simulated runs, all states of the smaller models, and longer
//! faults. `RUMORMILL_DEEP=1` selects it. Some long tests read a variable of their own for a still
//! larger size, which `grep -r from_env tests` lists.

/// Whether `RUMORMILL_DEEP=1` is set.
pub fn is_deep() -> bool {
    from_env("RUMORMILL_DEEP").is_some_and(|value| value > 0)
}

/// The size of a test in this run: a number of runs, rounds or seconds.
pub fn quick_or_deep<T>(quick: T, deep: T) -> T {
    if is_deep() { deep } else { quick }
}

/// Reads a number from an environment variable. An empty variable counts as missing. Panics if the
/// value is not a number.
pub fn from_env(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    if value.is_empty() {
        return None;
    }
    Some(value.parse().unwrap_or_else(|_| panic!("{name} is not a number: {value:?}")))
}
