//! Lets the benchmark's programs for several systems take turns, because a machine's speed changes within minutes.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdout, Command, Stdio};

use crate::Result;

/// The program for one system. After it has printed the line `turn`, it waits for a line of input.
pub struct Player {
    command: Command,
    running: Option<(Child, BufReader<ChildStdout>)>,
}

impl Player {
    pub fn new(mut command: Command) -> Self {
        command.env("RSWARM_TAKES_TURNS", "1").stdin(Stdio::piped()).stdout(Stdio::piped());
        Self { command, running: None }
    }

    /// Passes the output of one turn to `take`. Returns whether the program has more to do.
    pub fn play(&mut self, mut take: impl FnMut(&str)) -> Result<bool> {
        let (child, output) = match &mut self.running {
            Some(running) => {
                writeln!(running.0.stdin.as_ref().ok_or("the program has no input")?)?;
                running
            }
            none => {
                let name = self.command.get_program().display().to_string();
                let mut child = self.command.spawn().map_err(|error| format!("cannot run {name}: {error}"))?;
                let output = BufReader::new(child.stdout.take().ok_or("the program has no output")?);
                none.insert((child, output))
            }
        };
        for line in output.lines() {
            match line?.as_str() {
                "turn" => return Ok(true),
                line => take(line),
            }
        }
        let status = child.wait()?;
        if status.success() { Ok(false) } else { Err(format!("ended with {status}: see above").into()) }
    }
}
