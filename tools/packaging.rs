//! Writes the man pages and shell completions of a package, from the programs' own options.
//!
//!     cargo run -p tools --bin packaging -- target/packaging

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Command, CommandFactory};
use clap_complete::{Shell, generate_to};
use rumormill::internals::config::{AttachArgs, PeerArgs, SeedArgs};

fn man_page(command: Command, name: &'static str, dir: &Path) -> io::Result<()> {
    let page = clap_mangen::Man::new(command.name(name));
    page.render(&mut File::create(dir.join(format!("{name}.1")))?)
}

fn write(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    for (name, mut command) in [("seed", SeedArgs::command()), ("peer", PeerArgs::command())] {
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            generate_to(shell, &mut command, name, dir)?;
        }
        man_page(command, name, dir)?;
    }

    // The page of `peer --attach` refers to one for each command.
    clap_mangen::generate_to(AttachArgs::command().name("peer-attach"), dir)
}

fn main() -> ExitCode {
    let dir = std::env::args_os().nth(1).map_or_else(|| "target/packaging".into(), PathBuf::from);
    match write(&dir) {
        Ok(()) => {
            println!("man pages and completions are in {}", dir.display());
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("cannot write to {}: {error}", dir.display());
            ExitCode::FAILURE
        }
    }
}
