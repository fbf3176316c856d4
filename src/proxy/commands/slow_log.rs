//! `SLOWLOG` and `COMMANDLOG`.

use super::Call;
use crate::proxy::process::SlowLog;

const COUNT_DEFAULT: i64 = 10;
const OUT_OF_RANGE: &str = "ERR count should be greater than or equal to -1";
const UNKNOWN_LOG: &str = "ERR type should be one of the following: slow, large-request, large-reply";

impl Call<'_, '_> {
    pub(super) fn slow_log(&mut self) {
        let count = match (self.spec.own_name(), self.args.len()) {
            ("help", _) => return self.help(super::help::SLOW_LOG),
            (_, 2) => Some(COUNT_DEFAULT),
            (_, 3) => self.entry_count(),
            _ => return self.subcommand_syntax(),
        };
        if let Some(count) = count {
            self.use_log(&self.context.server_state.slow_log, count);
        }
    }

    pub(super) fn command_log(&mut self) {
        let count = match self.spec.own_name() {
            "help" => return self.help(super::help::COMMAND_LOG),
            "get" => self.entry_count(),
            _ => Some(0),
        };
        let Some(count) = count else { return };
        let (state, last) = (self.context.server_state, self.args.len() - 1);
        let logs =
            [("slow", &state.slow_log), ("large-request", &state.large_logs[0]), ("large-reply", &state.large_logs[1])];
        match logs.iter().find(|(name, _)| self.args.is(last, name)) {
            Some((_, log)) => self.use_log(log, count),
            None => self.reply.error(UNKNOWN_LOG),
        }
    }

    /// Parses the count of `GET`. Returns `None` after writing an error reply.
    fn entry_count(&mut self) -> Option<i64> {
        let count = self.integer(2, OUT_OF_RANGE)?;
        if count < -1 {
            self.reply.error(OUT_OF_RANGE);
        }
        (count >= -1).then_some(count)
    }

    /// Runs `LEN`, `RESET`, or `GET` with this count.
    fn use_log(&mut self, log: &SlowLog, count: i64) {
        match self.spec.own_name() {
            "len" => self.reply.integer(log.count() as i64),
            "reset" => {
                log.reset();
                self.reply.ok();
            }
            _ => log.write_newest(usize::try_from(count).unwrap_or(usize::MAX), &mut self.reply),
        }
    }
}
