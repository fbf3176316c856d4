//! One beanstalkd connection: translates its requests into commands, and their answers into replies.
//!
//! Invariant: all of its unanswered requests except the last are `put`s. So the last one's reply finds the connection state unchanged.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use super::held::{HeldJob, HeldJobs};
use crate::net::Moment;
use crate::protocol::beanstalk::reply::{self, NOT_FOUND, OUT_OF_MEMORY, TubeReport, Yaml};
use crate::protocol::beanstalk::{BeanstalkParser, DEFAULT_TUBE, JobDemand, JobVerb};
use crate::protocol::memcached::decimal::{self, DecimalText};
use crate::protocol::resp::reply_scan::{bulk, elements, integer, is_null};
use crate::protocol::resp::request::write_array;
use crate::proxy::process::{BeanstalkPort, OpenTube, PortUsage, TubeRole};

/// A client is never kept waiting during the last second of a job's time to run (TTR).
const SAFETY_MARGIN: Duration = Duration::from_secs(1);
/// The most watched tubes. Each `reserve` command lists them all.
const WATCHED_MAX: usize = 1024;

/// The last request other than `put`, which is needed to translate its answer.
#[derive(Debug)]
struct Asked {
    verb: JobVerb,
    id: u64,
    tube: String,
    /// For a `reserve`: when the safety margin of one of the client's jobs begins.
    margin: Option<Moment>,
}

#[derive(Debug)]
pub struct BeanstalkClient {
    pub(super) parser: BeanstalkParser,
    pub(super) held: HeldJobs,
    /// The usage of the other proxies' ports, for the request that has asked for it.
    pub(super) others: Vec<PortUsage>,
    used: Arc<OpenTube>,
    watched: Vec<Arc<OpenTube>>,
    asked: Asked,
    is_producer: bool,
    is_worker: bool,
    is_waiting: bool,
}

impl BeanstalkClient {
    pub(crate) fn open(port: &BeanstalkPort) -> Self {
        port.connections.add(1);
        port.connections_ever.add(1);
        Self {
            parser: BeanstalkParser::default(),
            held: HeldJobs::default(),
            others: Vec::new(),
            used: port.open(DEFAULT_TUBE, TubeRole::Using),
            watched: vec![port.open(DEFAULT_TUBE, TubeRole::Watching)],
            asked: Asked { verb: JobVerb::Quit, id: 0, tube: String::new(), margin: None },
            is_producer: false,
            is_worker: false,
            is_waiting: false,
        }
    }

    pub(super) fn close(&mut self, port: &BeanstalkPort) {
        self.set_waiting(false, port);
        port.close(&self.used, TubeRole::Using);
        self.watched.iter().for_each(|tube| port.close(tube, TubeRole::Watching));
        port.connections.add(-1);
        port.producers.add(-i64::from(self.is_producer));
        port.workers.add(-i64::from(self.is_worker));
    }

    pub(super) fn set_waiting(&mut self, is_waiting: bool, port: &BeanstalkPort) {
        let change = i64::from(is_waiting) - i64::from(std::mem::replace(&mut self.is_waiting, is_waiting));
        if change != 0 {
            for tally in self.watched.iter().map(|tube| &tube.waiting).chain([&port.waiting]) {
                tally.add(change);
            }
        }
    }

    pub(super) fn count(&mut self, verb: JobVerb, port: &BeanstalkPort) {
        port.commands[verb as usize].add(1);
        match verb {
            JobVerb::Put if !self.is_producer => {
                self.is_producer = true;
                port.producers.add(1);
            }
            JobVerb::Reserve | JobVerb::ReserveWithTimeout => self.count_as_worker(port),
            _ => {}
        }
    }

    fn count_as_worker(&mut self, port: &BeanstalkPort) {
        if !std::mem::replace(&mut self.is_worker, true) {
            port.workers.add(1);
        }
    }

    /// Writes the command for a request, or nothing if [no shard is needed](Self::answer_locally).
    pub(super) fn write_command(
        &mut self,
        demand: JobDemand<'_>,
        port: &BeanstalkPort,
        now: Moment,
        out: &mut Vec<u8>,
    ) {
        use JobVerb::*;
        let JobDemand { verb, id, tube, numbers, data } = demand;
        let numbers = numbers.map(|number| DecimalText::of(number.into()));
        let [first, second, third, _] = numbers.each_ref().map(DecimalText::as_bytes);
        let (space, used, held) = (&port.space[..], &self.used.key[..], self.held.get(id));
        let token = DecimalText::of(held.map_or(0, |job| job.token));
        let (token, sought) = (token.as_bytes(), || format!(":{id}").into_bytes());
        let mut write = |words: &[&[u8]]| write_array(out, words.iter().copied());
        if verb != Put {
            self.asked = Asked { verb, id, tube: tube.to_owned(), margin: None };
        }
        match (verb, held) {
            (Put, _) if !port.is_draining.load(Relaxed) => write(&[b"BS.PUT", space, used, first, second, third, data]),
            (Reserve, _) => self.write_reserve(None, now, out),
            (ReserveWithTimeout, _) => {
                self.write_reserve(Some(Duration::from_secs(demand.numbers[0].into())), now, out)
            }
            (ReserveJob, _) => write(&[b"BS.TAKEJOB", space, &sought()]),
            (Delete, Some(job)) => write(&[b"BS.DELETE", space, &job.key, &job.id, token]),
            (Delete, None) => write(&[b"BS.DELETE", space, space, &sought(), token]),
            (Release, Some(job)) => write(&[b"BS.RELEASE", &job.key, &job.id, token, first, second]),
            (Bury, Some(job)) => write(&[b"BS.ABANDON", &job.key, &job.id, token, first]),
            (Touch, Some(job)) => write(&[b"BS.TOUCH", &job.key, &job.id, token]),
            (Kick, _) => write(&[b"BS.KICK", used, first]),
            (KickJob, _) => write(&[b"BS.REVIVE", space, &sought()]),
            (PauseTube, _) => {
                let is_open = port.usage().with(&self.others).is_open(tube);
                write(&[b"BS.PAUSE", &port.key_of(tube), first, &[b'0' + u8::from(is_open)]]);
            }
            (Peek, _) => write(&[b"BS.PEEK", space, &sought()]),
            (PeekReady, _) => write(&[b"BS.FIRST", used, b"ready"]),
            (PeekDelayed, _) => write(&[b"BS.FIRST", used, b"delayed"]),
            (PeekBuried, _) => write(&[b"BS.FIRST", used, b"buried"]),
            (StatsJob, _) => write(&[b"BS.JOB", space, &sought()]),
            (Stats | StatsTube | ListTubes, _) => write(&[b"BS.TUBES", space, &port.key_of(tube)]),
            (Put | Release | Bury | Touch | Use | Watch | Ignore | ListTubeUsed | ListTubesWatched | Quit, _) => {}
        }
    }

    fn write_reserve(&mut self, timeout: Option<Duration>, now: Moment, out: &mut Vec<u8>) {
        // Blocking timeouts have millisecond resolution.
        let whole = |left: Duration| Duration::from_millis(left.as_millis() as u64);
        let until_margin = self.held.next_end(now).map(|left| whole(left.saturating_sub(SAFETY_MARGIN)));
        let wait = timeout.into_iter().chain(until_margin).min();
        self.asked.margin = until_margin.map(|left| now + left);
        let seconds = wait.map_or_else(|| "0".to_owned(), |wait| wait.as_secs_f64().to_string());
        let (name, last) = match wait {
            Some(Duration::ZERO) => ("BS.TAKE", None),
            _ => ("BS.RESERVE", Some(seconds.as_bytes())),
        };
        let keys = self.watched.iter().map(|tube| &tube.key[..]);
        let words: Vec<&[u8]> = std::iter::once(name.as_bytes()).chain(keys).chain(last).collect();
        write_array(out, words.into_iter());
    }

    /// Executes a request that needs no shard.
    pub(super) fn answer_locally(&mut self, demand: JobDemand<'_>, port: &BeanstalkPort, out: &mut Vec<u8>) {
        let place = self.watched.iter().position(|tube| tube.name == demand.tube);
        match (demand.verb, place) {
            (JobVerb::Use, _) => {
                let before = std::mem::replace(&mut self.used, port.open(demand.tube, TubeRole::Using));
                port.close(&before, TubeRole::Using);
            }
            (JobVerb::Watch, None) if self.watched.len() == WATCHED_MAX => return reply::line(out, OUT_OF_MEMORY),
            (JobVerb::Watch, None) => self.watched.push(port.open(demand.tube, TubeRole::Watching)),
            (JobVerb::Ignore, Some(_)) if self.watched.len() == 1 => return reply::line(out, "NOT_IGNORED"),
            (JobVerb::Ignore, Some(place)) => port.close(&self.watched.swap_remove(place), TubeRole::Watching),
            _ => {}
        }
        match demand.verb {
            JobVerb::Use | JobVerb::ListTubeUsed => reply::line(out, format_args!("USING {}", self.used.name)),
            JobVerb::Watch | JobVerb::Ignore => reply::line(out, format_args!("WATCHING {}", self.watched.len())),
            JobVerb::ListTubesWatched => {
                reply::with_data(out, "OK", Yaml::list(self.watched.iter().map(|tube| &tube.name)).as_bytes())
            }
            JobVerb::Put => reply::line(out, "DRAINING"),
            JobVerb::Quit => {}
            _ => reply::line(out, NOT_FOUND),
        }
    }

    /// Translates a successful answer to the last command, and appends the reply. Returns `None` if the answer is malformed.
    pub(super) fn translate(
        &mut self,
        answer: &[u8],
        port: &BeanstalkPort,
        now: Moment,
        stats: impl FnOnce(&PortUsage, &[TubeReport<'_>]) -> Yaml,
        out: &mut Vec<u8>,
    ) -> Option<()> {
        use JobVerb::*;
        let Asked { verb, id, margin, .. } = self.asked;
        let job = matches!(verb, Delete | Release | Bury | Touch).then(|| self.held.remove(id)).flatten();
        let reports = || elements(answer).into_iter().map(TubeReport::read).collect::<Option<Vec<_>>>();
        let others = std::mem::take(&mut self.others);
        let usage = || port.usage().with(&others);
        match verb {
            Reserve | ReserveWithTimeout if is_null(answer) => {
                reply::line(out, if margin.is_some_and(|margin| margin <= now) { "DEADLINE_SOON" } else { "TIMED_OUT" })
            }
            _ if is_null(answer) => reply::line(out, NOT_FOUND),
            Reserve | ReserveWithTimeout | ReserveJob => {
                self.hold(elements(answer).first()?, now, out)?;
                // As in beanstalkd, `reserve-job` counts only if it succeeds.
                self.count_as_worker(port);
            }
            Delete | PauseTube => {
                port.remember(&TubeReport::read(answer)?);
                reply::line(out, if verb == Delete { "DELETED" } else { "PAUSED" });
            }
            Touch => {
                self.held.insert(id, job?, now);
                reply::line(out, "TOUCHED");
            }
            Release => reply::line(out, "RELEASED"),
            Bury => reply::line(out, "BURIED"),
            Kick => reply::line(out, format_args!("KICKED {}", integer(answer)?)),
            KickJob => reply::line(out, "KICKED"),
            Peek | PeekReady | PeekDelayed | PeekBuried => {
                let [id, data] = elements(answer)[..] else { return None };
                reply::with_data(out, format_args!("FOUND {}", integer(id)?), bulk(data)?);
            }
            StatsJob => reply::with_data(out, "OK", bulk(answer)?),
            StatsTube => match usage().tube_stats(&self.asked.tube, reports()?.pop()) {
                Some(yaml) => reply::with_data(out, "OK", yaml.as_bytes()),
                None => reply::line(out, NOT_FOUND),
            },
            Stats => reply::with_data(out, "OK", stats(&usage(), &reports()?).as_bytes()),
            ListTubes => reply::with_data(out, "OK", Yaml::list(usage().names(port, &reports()?).iter()).as_bytes()),
            Put | Use | Watch | Ignore | ListTubeUsed | ListTubesWatched | Quit => return None,
        }
        Some(())
    }

    /// Records a reserved job and writes its reply. A task with a non-numeric ID uses its token as the job ID.
    fn hold(&mut self, row: &[u8], now: Moment, out: &mut Vec<u8>) -> Option<()> {
        let [key, id, token, data, _, ttr_ms] = elements(row)[..] else { return None };
        let (id, token) = (bulk(id)?, integer(token)?.cast_unsigned());
        let (number, ttr) = (id.strip_prefix(b":").and_then(decimal::parse), integer(ttr_ms)?.cast_unsigned());
        let job = HeldJob { key: bulk(key)?.to_vec(), id: id.to_vec(), token, ttr: Duration::from_millis(ttr) };
        reply::with_data(out, format_args!("RESERVED {}", number.unwrap_or(token)), bulk(data)?);
        self.held.insert(number.unwrap_or(token), job, now);
        Some(())
    }
}
