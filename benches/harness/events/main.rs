//! The cost of an everyday event for a network's programs, in one build and against others.
//! `benches/compare` runs it. It needs root.
//!
//! `cargo bench -p harness --bench events -- FOLDER... [ROUNDS] [CASE...]`: each FOLDER is a full
//! path, with a `seed` and a `peer`. The builds take turns. Each run has a new network, because
//! peers remember for a while how their neighbours have fared.
//!
//! A network has three seeds and four peers. One peer publishes at a steady rate, and writes ten
//! times a second. Each peer has a subscriber, holds one lock, and keeps taking another one. The
//! event happens to the fourth peer, the *member*, which also publishes and writes a little.
//!
//! The cases are `join`, `restart`, `leave`, `freeze`, `pauses` and `kill`, for which a number
//! draws the load and the links. `join:7` is the same case in each round and each call, and `all:7`
//! selects each event with that number. `newcomer` and `freeze-in-bulk` are fixed ([`cases`]).
//!
//! The table has the rows of [`tally::Figure`] for the three other peers together, and for the
//! member. A cell has the median and the range of the rounds, and the ratio of this tree's median
//! to it. Rows that are zero in all runs are left out, and those of the subscribers cover only the
//! steady publisher. A longest delay is noisy, so trust a difference only if the ranges are far
//! apart.

mod cases;
mod clients;
mod network;
mod run;
mod tally;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use harness::figures::median;
use harness::spaces;

use self::cases::Case;

const ROUNDS: usize = 3;
/// The first argument of a child process. Each run has one, because its namespaces end only with
/// their process.
const CHILD: &str = "--run";
/// Width of the names of the rows, and of the column of one build.
const COLUMN: usize = 30;

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    if let [first, programs, name] = words.as_slice()
        && first == CHILD
    {
        run_here(Path::new(programs), name);
        return ExitCode::SUCCESS;
    }

    match Comparison::parse(&words).and_then(|comparison| comparison.run()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{error}");
            ExitCode::FAILURE
        }
    }
}

/// The work of a child process. It prints the values of the rows.
fn run_here(programs: &Path, name: &str) {
    spaces::make_bridge().unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let values = runtime.block_on(run::measure(programs, Case::named(name).unwrap()));
    println!("{}", serde_json::to_string(&values).unwrap());
}

/// Returns the values of the rows, or None if the run has failed.
fn run_in_child(programs: &Path, name: &str) -> Option<Vec<f64>> {
    let mut child = Command::new(std::env::current_exe().unwrap());
    child.arg(CHILD).arg(programs).arg(name).stderr(Stdio::inherit());
    serde_json::from_slice(&child.output().unwrap().stdout).ok()
}

struct Comparison {
    /// The folders with the programs. The first build is compared with each other one.
    builds: Vec<PathBuf>,
    rounds: usize,
    /// The names of the cases.
    cases: Vec<String>,
}

impl Comparison {
    fn parse(words: &[String]) -> Result<Self, String> {
        let mut comparison = Self { builds: Vec::new(), rounds: ROUNDS, cases: Vec::new() };
        for word in words {
            if let Some(names) = cases::selected_by(word) {
                comparison.cases.extend(names);
            } else if let Ok(rounds @ 1..) = word.parse() {
                comparison.rounds = rounds;
            } else if Path::new(word).join("peer").is_file() {
                comparison.builds.push(word.into());
            } else {
                let names = cases::all_names().join(", ");
                let expected = "folder with programs, number of rounds, or case";
                return Err(format!("{word} is no {expected} such as {names} or all:2"));
            }
        }

        if comparison.builds.is_empty() {
            return Err("name a folder with seed and peer, or run benches/compare".to_owned());
        }
        if comparison.cases.is_empty() {
            comparison.cases = cases::all_names();
        }
        Ok(comparison)
    }

    fn run(&self) -> Result<(), String> {
        spaces::check().map_err(|error| {
            format!(
                "cannot make namespaces with limited links ({error}); run as root, with ip and tc"
            )
        })?;
        println!(
            "A cell has the median, the range of the rounds, and the first build's ratio to it."
        );
        println!("Rows that are zero in all runs are left out.");

        // A case that fails does not cost the figures of the later ones.
        let mut failed = Vec::new();
        for name in &self.cases {
            println!("\n{name}: {}", Case::named(name).unwrap());
            match self.measure(name) {
                Ok(columns) => self.show(&columns),
                Err(build) => failed.push(format!("{name} has failed with {}", build.display())),
            }
        }
        if failed.is_empty() { Ok(()) } else { Err(failed.join("\n")) }
    }

    /// Returns a column for each build, or the build whose run has failed.
    fn measure(&self, name: &str) -> Result<Vec<Column>, &Path> {
        let mut columns = vec![Column::default(); self.builds.len()];
        for _ in 0..self.rounds {
            for (build, column) in self.builds.iter().zip(&mut columns) {
                column.rounds.push(run_in_child(build, name).ok_or(build.as_path())?);
            }
        }
        Ok(columns)
    }

    fn show(&self, columns: &[Column]) {
        let mut head = " ".repeat(COLUMN);
        for build in &self.builds {
            let folder = build.file_name().unwrap_or_default().to_string_lossy();
            head += &format!("{:<COLUMN$}", format!("{folder:>8}"));
        }
        println!("{}", head.trim_end());

        for (row, name) in run::row_names().iter().enumerate() {
            if columns.iter().all(|column| column.greatest(row) == 0.0) {
                continue;
            }
            let mut line = format!("{name:<COLUMN$}{:<COLUMN$}", columns[0].cell(row));
            for column in &columns[1..] {
                let ratio = columns[0].median(row) / column.median(row);
                let ratio = if ratio.is_finite() { format!("{ratio:.2}") } else { "-".to_owned() };
                line += &format!("{:<22} {ratio:>7}", column.cell(row));
            }
            println!("{}", line.trim_end());
        }
    }
}

/// The runs of one build in one case.
#[derive(Clone, Default)]
struct Column {
    /// For each round, the values of the rows.
    rounds: Vec<Vec<f64>>,
}

impl Column {
    fn values(&self, row: usize) -> impl Iterator<Item = f64> {
        self.rounds.iter().map(move |round| round[row])
    }

    fn median(&self, row: usize) -> f64 {
        median(self.values(row))
    }

    fn greatest(&self, row: usize) -> f64 {
        self.values(row).fold(0.0, f64::max)
    }

    fn cell(&self, row: usize) -> String {
        let least = self.values(row).fold(f64::INFINITY, f64::min);
        format!("{:>8.0} ({least:.0}-{:.0})", self.median(row), self.greatest(row))
    }
}
