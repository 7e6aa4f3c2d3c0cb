//! The figures of a run, and their tables.

use harness::figures::median;

use crate::contest::Notice;
use crate::contestants::Contestant;
use crate::load::{Figures, show};

/// The measurements of one run.
#[derive(Clone)]
pub struct Run {
    pub figures: Figures,
    pub notice: Notice,
}

impl Run {
    pub fn to_line(&self) -> String {
        format!("{} {} {}", self.notice.seconds, self.notice.wronged, self.figures.to_line())
    }

    pub fn parse(line: &str) -> Option<Self> {
        let mut words = line.splitn(3, ' ');
        let (seconds, wronged) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
        Some(Self { figures: Figures::parse(words.next()?)?, notice: Notice { seconds, wronged } })
    }
}

/// Prints the medians, with one column for each library.
pub fn print_table(contestants: &[&Contestant], runs: &[Vec<Run>], with_fault: bool) {
    print!("{:<28}", "median");
    for contestant in contestants {
        print!("{:>13}", contestant.name);
    }
    println!();
    let row = |name: &str, figure: &dyn Fn(&Run) -> f64| {
        print!("{name:<28}");
        for runs in runs {
            let value = median(runs.iter().map(figure));
            let text = match name {
                _ if value.is_nan() => "-".to_owned(),
                // Rounded down, so that one lost message of a thousand is visible.
                "delivered %" => format!("{:.2}", (value * 100.0).floor() / 100.0),
                _ => show(value),
            };
            print!("{text:>13}");
        }
        println!();
    };
    let names = runs.iter().flatten().next().map_or(Vec::new(), |run| run.figures.0.clone());
    for (place, (name, _)) in names.into_iter().enumerate() {
        // The other libraries do not count copies.
        if name != "payload copies a delivery" {
            row(name, &|run| run.figures.0[place].1);
        }
    }
    if with_fault {
        row("seconds until all noticed", &|run| run.notice.seconds);
        row("living nodes dropped", &|run| run.notice.wronged);
        println!("-: the library knows a node's neighbours, and not who else is there");
    }
}
