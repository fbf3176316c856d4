//! Commands on HyperLogLogs, whose bytes are compared too.

use rand::prelude::*;

use super::{Command, Generator, Mix};

/// HyperLogLogs, and keys. No command here damages one.
pub const HYPERLOGLOGS: Mix = Mix {
    families: &[(96, Generator::hyperloglog_command), (4, Generator::key_command)],
    keys: &[b"hll1", b"hll2", b"hll3", b"hll4", b"hll5", b"hll6"],
    for_sort: false,
};

impl Generator {
    pub fn hyperloglog_command(&mut self) -> Command {
        let key = self.own_key();
        match self.random.random_range(0..40) {
            0..=17 => {
                let most = self.pick(&[2, 2, 5, 5, 30, 30, 600]);
                let elements: Command =
                    (0..self.random.random_range(0..most)).map(|_| self.counted_element()).collect();
                self.words("PFADD", [vec![key], elements].concat())
            }
            // Redis writes the count of a single key into it, and we do not. So that is asked of a copy which nobody reads.
            18..=22 => {
                self.queued = Some(self.words("PFCOUNT", [b"hll counted".to_vec()]));
                self.words("COPY", [key, b"hll counted".into(), b"REPLACE".into()])
            }
            23..=24 => {
                let keys = [key, self.own_key(), self.own_key()];
                self.words("PFCOUNT", keys)
            }
            25..=27 => {
                self.queued = Some(self.words("GET", [key.clone()]));
                let sources: Command = (0..self.random.random_range(0..3)).map(|_| self.own_key()).collect();
                self.words("PFMERGE", [vec![key], sources].concat())
            }
            28..=31 => self.words("GET", [key]),
            32..=34 => self.words("DEL", [key]),
            35 if self.one_in(8) => {
                let subcommand = self.pick(&["GETREG", "todense", "TODENSE", "nothing"]);
                self.words("PFDEBUG", [subcommand.into(), key])
            }
            _ => {
                let subcommand = self.pick(&["ENCODING", "encoding", "encoding", "DECODE"]);
                self.words("PFDEBUG", [subcommand.into(), key])
            }
        }
    }

    fn counted_element(&mut self) -> Vec<u8> {
        if self.one_in(4) { self.value() } else { self.random.random::<u32>().to_string().into() }
    }
}
