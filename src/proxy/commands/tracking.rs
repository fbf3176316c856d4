//! The options of `CLIENT TRACKING` and related commands (client-side caching). The backend tracks the keys, and sends invalidations.

use super::{Call, ConnectionAction};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Tracking, TrackingMode};

/// The most prefixes per client. Each is compared with all the others, and with every changed key.
const PREFIXES_MAX: usize = 1_000;
/// The maximum key length, so a longer prefix could never match.
const PREFIX_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
struct Options<'a> {
    redirect: Option<u64>,
    prefixes: Vec<&'a [u8]>,
    broadcast: bool,
    opt_in: bool,
    opt_out: bool,
    no_loop: bool,
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>, exists: impl Fn(u64) -> bool) -> Result<Self, &'static str> {
        let (mut options, mut words) = (Self::default(), args.from(3));
        while let Some(word) = words.next() {
            match &word.to_ascii_lowercase()[..] {
                b"bcast" => options.broadcast = true,
                b"optin" => options.opt_in = true,
                b"optout" => options.opt_out = true,
                b"noloop" => options.no_loop = true,
                b"prefix" => options.prefixes.push(words.next().ok_or(errors::SYNTAX)?),
                b"redirect" if options.redirect.is_some() => {
                    return Err("ERR A client can only redirect to a single other client");
                }
                b"redirect" => {
                    let id = parse_i64(words.next().ok_or(errors::SYNTAX)?).ok_or(errors::NOT_AN_INTEGER)?;
                    let id = u64::try_from(id).ok().filter(|id| exists(*id));
                    options.redirect = Some(id.ok_or("ERR The client ID you want redirect to does not exist")?);
                }
                _ => return Err(errors::SYNTAX),
            }
        }
        Ok(options)
    }

    fn mode(&self, before: Option<TrackingMode>) -> Result<TrackingMode, String> {
        use TrackingMode::{Broadcast, OptIn, OptOut, Reads};
        let switch = |what| {
            format!(
                "ERR You can't switch {what} before disabling tracking for this client, and then re-enabling it with a \
                 different mode."
            )
        };
        match (self.broadcast, self.opt_in, self.opt_out, before) {
            (false, ..) if !self.prefixes.is_empty() => {
                Err("ERR PREFIX option requires BCAST mode to be enabled".into())
            }
            (broadcast, .., Some(before)) if broadcast != (before == Broadcast) => Err(switch("BCAST mode on/off")),
            (true, false, false, _) => Ok(Broadcast),
            (true, ..) => Err("ERR OPTIN and OPTOUT are not compatible with BCAST".into()),
            (_, true, true, _) => Err("ERR You can't specify both OPTIN mode and OPTOUT mode".into()),
            (_, true, _, Some(OptOut)) | (_, _, true, Some(OptIn)) => Err(switch("OPTIN/OPTOUT mode")),
            (_, true, ..) => Ok(OptIn),
            (_, _, true, _) => Ok(OptOut),
            _ => Ok(Reads),
        }
    }

    /// Applies these options to a client's previous tracking state.
    fn tracking(&self, before: Option<&Tracking>) -> Result<Tracking, String> {
        let mode = self.mode(before.map(|tracking| tracking.mode))?;
        let mut prefixes = before.map(|tracking| tracking.prefixes.clone()).unwrap_or_default();
        if prefixes.len() + self.prefixes.len() > PREFIXES_MAX {
            return Err(format!("ERR a client can track {PREFIXES_MAX} prefixes at most"));
        }
        if self.prefixes.iter().any(|prefix| prefix.len() > PREFIX_BYTES_MAX) {
            return Err(errors::too_large("the prefix", PREFIX_BYTES_MAX));
        }
        for (at, prefix) in self.prefixes.iter().enumerate() {
            let existing = prefixes.iter().map(|other| ("an existing", &**other));
            let mut others = existing.chain(self.prefixes[at + 1..].iter().map(|other| ("another provided", *other)));
            if let Some((which, other)) =
                others.find(|(_, other)| other.starts_with(prefix) || prefix.starts_with(other))
            {
                let (prefix, other) = (prefix.escape_ascii(), other.escape_ascii());
                return Err(format!(
                    "ERR Prefix '{prefix}' overlaps with {which} prefix '{other}'. Prefixes for a single client must not overlap."
                ));
            }
        }
        if self.broadcast && self.prefixes.is_empty() {
            prefixes.insert(Box::default());
        }
        prefixes.extend(self.prefixes.iter().copied().map(Box::from));
        Ok(Tracking { mode, prefixes, no_loop: self.no_loop, redirect: self.redirect, ..Tracking::default() })
    }
}

impl Call<'_, '_> {
    pub(super) fn client_tracking(&mut self) -> ConnectionAction {
        match self.next_tracking() {
            Ok(None) if self.session.tracking().is_none() => self.reply.ok(),
            Ok(tracking) => {
                self.session.listen(|listening| listening.tracking = tracking);
                self.reply.ok();
                return ConnectionAction::Messages;
            }
            Err(error) => self.reply.error(&error),
        }
        ConnectionAction::None
    }

    fn next_tracking(&self) -> Result<Option<Tracking>, String> {
        let process = self.context.process_info;
        if self.args.is(2, "off") {
            return Ok(None);
        }
        if !self.args.is(2, "on") {
            return Err(errors::SYNTAX.into());
        }
        if !process.has_messages() {
            return Err("ERR CLIENT TRACKING is not supported: no invalidations are sent".into());
        }
        let options = Options::parse(self.args, |id| process.clients().iter().any(|client| client.id == id))?;
        let tracking = options.tracking(self.session.tracking())?;
        process.admit_prefixes(&options.prefixes)?;
        Ok(Some(tracking))
    }

    pub(super) fn client_caching(&mut self) {
        let Some(tracking) = self.session.tracking_mut() else {
            return self.reply.error(
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode \
                 enabled",
            );
        };
        match (self.args.is(2, "yes"), self.args.is(2, "no"), tracking.mode) {
            (true, _, TrackingMode::OptIn) | (_, true, TrackingMode::OptOut) => {
                tracking.is_caching = true;
                self.reply.ok();
            }
            (true, ..) => {
                self.reply.error("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.")
            }
            (_, true, _) => {
                self.reply.error("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.");
            }
            _ => self.reply.error(errors::SYNTAX),
        }
    }

    pub(super) fn client_tracking_info(&mut self) {
        let (off, is_on) = (Tracking::default(), self.session.tracking().is_some());
        let Tracking { mode, prefixes, no_loop, is_broken, is_caching, .. } = self.session.tracking().unwrap_or(&off);
        let flags = [
            (true, if is_on { "on" } else { "off" }),
            (*mode == TrackingMode::Broadcast, "bcast"),
            (*mode == TrackingMode::OptIn, "optin"),
            (*mode == TrackingMode::OptOut, "optout"),
            (*is_caching, if *mode == TrackingMode::OptIn { "caching-yes" } else { "caching-no" }),
            (*no_loop, "noloop"),
            (*is_broken, "broken_redirect"),
        ];
        let flags = flags.iter().filter(|(is_set, _)| *is_set);
        self.reply.map(3);
        self.reply.bulk(b"flags");
        self.reply.set(flags.clone().count());
        flags.for_each(|(_, flag)| self.reply.bulk(flag.as_bytes()));
        self.reply.bulk(b"redirect");
        self.reply.integer(self.session.redirect());
        self.reply.bulk(b"prefixes");
        self.reply.array(prefixes.len());
        prefixes.iter().for_each(|prefix| self.reply.bulk(prefix));
    }
}
