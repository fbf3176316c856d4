//! Sets up logging to standard error. Logging never blocks the caller (`log_output`).

use std::fs::File;
use std::io::{IsTerminal, Write};
use std::os::fd::AsFd;
use std::time::Duration;

use anyhow::Context;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use super::log_output::LogOutput;
use super::script_log::ScriptLogLimit;
use crate::cli::args::{LogFormat, LoggingArgs};
use crate::cluster::admin::LostLines;
use crate::net::Clock;

/// How long an exiting process waits for its last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Log(LogOutput);

impl Log {
    /// Starts logging, panics included, for the rest of the process.
    pub fn start(args: &LoggingArgs, default_level: &str) -> anyhow::Result<Self> {
        let filter = filter(args.log_level.as_deref().unwrap_or(default_level))?;
        let stderr = std::io::stderr();
        // Bypass the standard library's lock, so that no other thread blocks if this stream hangs.
        let stream: Box<dyn Write + Send> = match stderr.as_fd().try_clone_to_owned() {
            Ok(own) => Box::new(File::from(own)),
            Err(_) => Box::new(std::io::sink()),
        };
        let format = args.log_format;
        let output = LogOutput::start(stream, move |lines| note(format, lines)).context("logging cannot be started")?;
        let writer = output.clone();
        let builder = tracing_subscriber::fmt()
            .with_env_filter(filter)
            .with_writer(move || writer.clone())
            // The subscriber would print them to standard error, and panic if that is not writable.
            .log_internal_errors(false);
        let limit = ScriptLogLimit::new(Clock::system());
        let started = match format {
            LogFormat::Text => builder.with_ansi(stderr.is_terminal()).finish().with(limit).try_init(),
            LogFormat::Json => builder.json().flatten_event(true).finish().with(limit).try_init(),
        };
        started.map_err(|error| anyhow::anyhow!("logging cannot be started: {error}"))?;
        let log = Self(output);
        log.clone().log_panics();
        Ok(log)
    }

    pub fn lost(&self) -> LostLines {
        self.0.lost()
    }

    /// Writes a plain message to standard error, without log formatting.
    pub fn say(&self, text: &str) {
        self.0.take(format!("{text}\n").as_bytes());
    }

    /// Flushes the log before the process exits.
    pub fn finish(&self) {
        self.0.finish(FLUSH_TIMEOUT);
    }

    fn log_panics(self) {
        std::panic::set_hook(Box::new(move |panic| {
            if crate::keyspace::note_contained_panic(panic) {
                return;
            }
            let thread = std::thread::current();
            self.say(&format!("thread '{}' {panic}", thread.name().unwrap_or("without a name")));
            let trace = std::backtrace::Backtrace::capture();
            if trace.status() == std::backtrace::BacktraceStatus::Captured {
                self.say(&trace.to_string());
            }
            if !crate::keyspace::is_panic_caught() {
                // The threads depend on each other, so a panic in one ends the process.
                self.finish();
                std::process::abort();
            }
        }));
    }
}

/// Formats the line that reports dropped log lines.
fn note(format: LogFormat, lines: u64) -> Vec<u8> {
    let mut time = String::new();
    // Writing to a `String` cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut time));
    let (target, message) = (module_path!(), "log lines are missing here: they could not be written");
    let line = match format {
        LogFormat::Text => format!("{time}  WARN {target}: {message} lines={lines}"),
        LogFormat::Json => {
            let fields = serde_json::json!({
                "timestamp": time, "level": "WARN", "message": message, "lines": lines, "target": target
            });
            fields.to_string()
        }
    };
    (line + "\n").into_bytes()
}

/// Builds the filter. A bare log level applies only to Pontoon; libraries log at `warn` and above.
fn filter(level: &str) -> anyhow::Result<EnvFilter> {
    let directives = match level.parse::<tracing::Level>() {
        // lsm-tree warns of a small cache, whose size the memory plan chooses.
        Ok(level) => format!("warn,lsm_tree::tree=error,pontoon={level}"),
        // notify traces each file event, and writing that line to a file in a watched directory would cause the next.
        Err(_) => format!("{level},notify=warn"),
    };
    EnvFilter::try_new(directives).with_context(|| format!("--log-level `{level}` is neither a level nor a filter"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_filters_are_told_from_mistakes() {
        assert_eq!(filter("debug").unwrap().to_string(), "lsm_tree::tree=error,pontoon=debug,warn");
        assert!(filter("pontoon::proxy=trace,info").is_ok());
        assert!(filter("pontoon=loud").is_err());
    }

    #[test]
    fn missing_lines_are_told_of_in_the_form_of_the_log() {
        let said = String::from_utf8(note(LogFormat::Text, 7)).unwrap();
        assert!(said.contains("  WARN pontoon::cli::process::logging: ") && said.ends_with(" lines=7\n"), "{said}");
        let fields: serde_json::Value = serde_json::from_slice(&note(LogFormat::Json, 7)).unwrap();
        assert_eq!((&fields["level"], &fields["lines"]), (&"WARN".into(), &7.into()));
    }
}
