//! Child processes that are killed when their handle is dropped.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::LazyLock;

use super::machine::Share;
use super::until;

/// The program under test: `PONTOON_PROGRAM`, or the one that was built with the tests.
pub fn program() -> &'static str {
    static PATH: LazyLock<String> =
        LazyLock::new(|| std::env::var("PONTOON_PROGRAM").unwrap_or_else(|_| env!("CARGO_BIN_EXE_pontoon").to_owned()));
    &PATH
}

/// A command for that program.
pub fn pontoon() -> Command {
    Command::new(program())
}

/// What a command printed: standard output, then standard error.
pub fn printed(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// A running process. Dropping it kills it.
pub struct Process {
    pub child: Child,
    /// The `host:port` that a Pontoon process has announced. Empty for other programs.
    pub address: String,
    _share: Share,
}

impl Process {
    /// Starts any program.
    #[track_caller]
    pub fn spawn(command: &mut Command) -> Self {
        let _share = Share::wait();
        match command.spawn() {
            Ok(child) => Self { child, address: String::new(), _share },
            Err(error) => panic!("{:?} does not start (tests/second-tier installs it): {error}", command.get_program()),
        }
    }

    /// Starts `pontoon` with these arguments and waits until it listens. The error has its exit status and its log.
    pub fn start(args: &[&str], log: &Path) -> Result<Self, String> {
        Self::start_line(&[&[program()], args].concat(), log)
    }

    /// The same for a whole command line.
    pub fn start_line(line: &[&str], log: &Path) -> Result<Self, String> {
        // A busy machine stalls for seconds at times. Tests of deadlines set their own.
        Self::start_command(Command::new(line[0]).args(&line[1..]).env("PONTOON_DEADLINE_MS", "10000"), log)
    }

    /// The same for a prepared command.
    pub fn start_command(command: &mut Command, log: &Path) -> Result<Self, String> {
        super::threads::vary(command, log);
        let file = std::fs::OpenOptions::new().create(true).append(true).open(log).unwrap();
        let logged_before = file.metadata().unwrap().len() as usize;
        let mut process = Self::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(file));
        let mut lines = BufReader::new(process.child.stdout.take().unwrap()).lines();
        while let Some(Ok(line)) = lines.next() {
            let words: Vec<&str> = line.split_whitespace().collect();
            if let [.., "listens", "on", address] | ["redis", address] = words.as_slice() {
                process.address = (*address).to_owned();
                // Further output must not fill the pipe.
                let mut rest = std::fs::File::create(log.with_extension("out")).unwrap();
                std::thread::spawn(move || lines.map_while(Result::ok).for_each(|line| drop(writeln!(rest, "{line}"))));
                return Ok(process);
            }
        }
        let status = process.child.wait().unwrap();
        Err(format!("{status}: {}", String::from_utf8_lossy(&std::fs::read(log).unwrap()[logged_before..])))
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal by name. After `STOP` it waits until all threads have stopped.
    pub fn signal(&self, name: &str) {
        let number = match name {
            "CONT" => libc::SIGCONT,
            "HUP" => libc::SIGHUP,
            "INT" => libc::SIGINT,
            "KILL" => libc::SIGKILL,
            "STOP" => libc::SIGSTOP,
            "TERM" => libc::SIGTERM,
            "USR1" => libc::SIGUSR1,
            "USR2" => libc::SIGUSR2,
            _ => panic!("no signal is called {name}"),
        };
        assert!(self.send_signal(number), "{name}: {}", std::io::Error::last_os_error());
        if number == libc::SIGSTOP {
            until("a stopped process", || {
                let tasks = std::fs::read_dir(format!("/proc/{}/task", self.id())).unwrap();
                let stats = tasks.filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("stat")).ok());
                let runs = stats.filter(|stat| !stat.rsplit(')').next().unwrap_or_default().starts_with(" T")).count();
                if runs == 0 { Ok(()) } else { Err(format!("{runs} threads run")) }
            });
        }
    }

    /// Sends a signal without waiting for its effect. Returns whether the process exists.
    pub fn send_signal(&self, number: libc::c_int) -> bool {
        // SAFETY: the call takes no pointers.
        unsafe { libc::kill(self.id() as libc::pid_t, number) == 0 }
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Whether it has ended.
    pub fn ended(&mut self) -> Option<()> {
        self.child.try_wait().unwrap().map(drop)
    }

    /// Waits until it ends, and returns its exit code.
    pub fn wait(&mut self) -> Option<i32> {
        self.child.wait().unwrap().code()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
