//! The arguments, the child process of each run, and the tables.

use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use harness::router::Router;
use harness::spaces::{self, BUCKET, ROUTER};

use super::load::Figures;
use super::scenarios::{Distance, Scenario};

/// The default number of rounds: one for each publisher.
const ROUNDS: usize = 3;
/// Maximum duration of a run with its setup. It ends a run whose peers do not find each other.
const RUN_LIMIT: Duration = Duration::from_secs(180);

/// A library and its setup.
pub struct Contestant {
    pub name: &'static str,
    pub settings: fn() -> String,
    /// Runs a scenario with this publisher.
    pub run: fn(Scenario, usize) -> Figures,
}

/// The figures of one run, as its process printed them.
type Printed = Vec<(String, f64)>;

/// Runs the benchmark. `prefix` holds the arguments that lead a child process to this function.
pub fn main(
    prefix: &[&str],
    args: &[String],
    contestants: &[Contestant],
    scenarios: &[Scenario],
) -> ExitCode {
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let (rounds, names) = match words.as_slice() {
        // Arguments of a child process.
        ["run", contestant, scenario, round, links] => {
            let contestant = contestants.iter().find(|one| one.name == *contestant).unwrap();
            let mut scenario = *scenarios.iter().find(|one| one.name == *scenario).unwrap();
            let round = round.parse().unwrap();
            let publisher = scenario.publisher(round);
            scenario.slow = scenario.slow.filter(|_| *links != "equal");
            spaces::make_bridge().unwrap();
            if scenario.distance.is_some() {
                ROUTER.get_or_init(|| Router::new(move |from, to| scenario.path(round, from, to)));
            }
            for (name, value) in (contestant.run)(scenario, publisher) {
                println!("{name}\t{value}");
            }
            return ExitCode::SUCCESS;
        }
        ["--list"] => {
            scenarios.iter().for_each(|scenario| println!("{}", title(scenario)));
            return ExitCode::SUCCESS;
        }
        [first, rest @ ..] if first.parse::<usize>().is_ok_and(|rounds| rounds > 0) => {
            (first.parse().unwrap(), rest)
        }
        names => (ROUNDS, names),
    };
    if let Some(name) = names.iter().find(|name| scenarios.iter().all(|one| one.name != **name)) {
        eprintln!("there is no scenario {name}; give [ROUNDS] [SCENARIO...], or --list");
        return ExitCode::from(2);
    }
    if let Err(error) = spaces::check() {
        eprintln!(
            "cannot make namespaces with limited links ({error}); run as root, with ip and tc"
        );
        return ExitCode::FAILURE;
    }
    let tcp = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_congestion_control");
    println!("links: tbf {BUCKET} in both directions; TCP with {}", tcp.unwrap().trim());
    for contestant in contestants {
        println!("{}: {}", contestant.name, (contestant.settings)());
    }
    let mut status = ExitCode::SUCCESS;
    for scenario in scenarios.iter().filter(|one| names.is_empty() || names.contains(&one.name)) {
        if !compare(prefix, contestants, scenario, rounds) {
            status = ExitCode::FAILURE;
        }
    }
    status
}

/// Drives one run on the main thread.
pub fn block_on(run: impl Future<Output = Figures>) -> Figures {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let figures = runtime.block_on(async { tokio::time::timeout(RUN_LIMIT, run).await });
    figures.expect("the run did not end in time")
}

fn title(scenario: &Scenario) -> String {
    let Scenario { name, title, peers, mbit, slow, distance, .. } = scenario;
    let slow = slow.map(|slow| format!(", but peer {} at {}", slow.peer, slow.mbit));
    let links = match distance {
        None => format!("at {mbit} Mbit/s{}", slow.unwrap_or_default()),
        Some(Distance::Regions) => "in three regions".to_owned(),
        Some(Distance::Zones(round_trip, loss)) => {
            format!("with round trips of {round_trip:?} and {} % loss", loss * 100.0)
        }
        Some(Distance::OnePeer(round_trip, loss)) => {
            format!("of which one has a round trip of {round_trip:?} and {} % loss", loss * 100.0)
        }
    };
    format!("{name}: {title}; {peers} peers {links}")
}

/// Runs a scenario with the contestants in turns, and prints its table. Returns false if a run
/// failed.
fn compare(
    prefix: &[&str],
    contestants: &[Contestant],
    scenario: &Scenario,
    rounds: usize,
) -> bool {
    let publishers: Vec<usize> = (0..rounds).map(|round| scenario.publisher(round)).collect();
    println!("\n{}; publisher in each round: {publishers:?}", title(scenario));
    let mut columns = Vec::new();
    for Contestant { name, .. } in contestants {
        columns.push((*name, *name, "as-given"));
        if scenario.slow.is_some_and(|slow| !slow.is_awaited) {
            columns.push(("without the slow link", *name, "equal"));
        }
    }
    let mut runs = vec![Vec::new(); columns.len()];
    for round in 0..rounds {
        for ((_, contestant, links), runs) in columns.iter().zip(&mut runs) {
            runs.push(child(prefix, &[contestant, scenario.name, &round.to_string(), links]));
        }
    }
    print_table(scenario, columns.iter().map(|(heading, ..)| *heading), &runs);
    runs.iter().flatten().all(|figures| !figures.is_empty())
}

/// Runs this program as a child process. A failed run has no figures.
fn child(prefix: &[&str], args: &[&str]) -> Printed {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(prefix).arg("run").args(args).stderr(Stdio::inherit());
    let output = command.output().unwrap();
    if !output.status.success() {
        println!("FAILED {}: {}", args.join(" "), output.status);
        return Printed::new();
    }
    let figure = |line: &str| {
        let (name, value) = line.split_once('\t')?;
        Some((name.to_owned(), value.parse().ok()?))
    };
    String::from_utf8_lossy(&output.stdout).lines().filter_map(figure).collect()
}

/// Prints a row for each figure. `runs` has the rounds of each column.
fn print_table<'a>(
    scenario: &Scenario,
    headings: impl Iterator<Item = &'a str>,
    runs: &[Vec<Printed>],
) {
    let mut rows: Vec<Vec<String>> =
        vec![["figure", "goal"].into_iter().chain(headings).map(str::to_owned).collect()];
    for (name, _) in runs.iter().flatten().flatten() {
        if rows.iter().all(|row| row[0] != *name) {
            let goal = scenario.goals.iter().find(|(figure, _)| figure == name);
            let mut row = vec![name.clone(), goal.map_or("", |(_, goal)| goal).to_owned()];
            row.extend(runs.iter().map(|rounds| cell(name, rounds)));
            rows.push(row);
        }
    }
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0) + 3;
    for row in &rows {
        let cells = row.iter().enumerate().map(|(at, cell)| format!("{cell:0$}", width(at)));
        println!("{}", cells.collect::<String>().trim_end());
    }
}

/// The median of a figure, and its value in each round if there are several.
fn cell(name: &str, rounds: &[Printed]) -> String {
    let of = |figures: &Printed| Some(figures.iter().find(|(one, _)| one == name)?.1);
    let values: Vec<f64> = rounds.iter().map(|figures| of(figures).unwrap_or(f64::NAN)).collect();
    let mut sorted: Vec<f64> = values.iter().copied().filter(|value| !value.is_nan()).collect();
    sorted.sort_by(f64::total_cmp);
    match sorted.get(sorted.len() / 2) {
        None => "-".to_owned(),
        Some(only) if rounds.len() == 1 => show(*only),
        Some(median) => {
            let each: Vec<String> = values.into_iter().map(show).collect();
            format!("{} ({})", show(*median), each.join(" "))
        }
    }
}

fn show(value: f64) -> String {
    match value {
        _ if value.is_nan() => "-".to_owned(),
        _ if value >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        _ => format!("{value:.2}"),
    }
}
