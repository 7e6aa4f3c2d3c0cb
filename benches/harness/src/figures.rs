//! Turns the samples of a benchmark into figures.

use std::time::Duration;

/// The figures of one measurement, each with its unit.
pub type Figures = Vec<(f64, &'static str)>;

pub fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// NaN if there is no value.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// Prints the head of the table whose rows [`show`] prints.
pub fn show_head() {
    println!("{:<62}{:>10}{:>10}{:>10}", "figure", "median", "p99", "maximum");
}

/// Prints one figure with median, 99th percentile and maximum.
pub fn show(name: &str, unit: &str, mut values: Vec<f64>) {
    values.sort_by(f64::total_cmp);
    let at = |share: f64| values[((values.len() - 1) as f64 * share).round() as usize];
    let n = values.len();
    println!("{name:<62}{:>10.2}{:>10.2}{:>10.2}  {unit} (n={n})", at(0.5), at(0.99), at(1.0));
}
