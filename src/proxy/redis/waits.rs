//! Blocked clients during a failover. A server that becomes a replica unblocks them with an error, without giving them anything. The proxy
//! retries their commands on the next leader, with the remaining timeout.

use std::time::Duration;

use super::Request;
use super::own::unblocked_reply;
use crate::protocol::command::{CommandGroup, CommandSpec, blocking_timeout, command_of, timeout_position};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::{Args, parse_array, request_of};
use crate::proxy::clients::Answer;
use crate::proxy::process::Env;

/// How an interrupted wait continues.
#[derive(Debug, PartialEq, Eq)]
enum Rest {
    /// Retry the request unchanged.
    Same,
    /// Retry with this request, which has a shorter timeout.
    Shorter(Vec<u8>),
    /// It has timed out.
    Over,
    /// The proxy cannot tell how to continue.
    Unknown,
}

/// Prepares an interrupted blocking command for the next leader.
///
/// # Errors
/// The wait cannot continue. The error is the reply for the client, which may be the server's own `error`.
pub fn prepare_retry(request: &mut Request, error: &[u8], env: &Env) -> Result<(), Vec<u8>> {
    match rest(request.body(), env.now().since(request.accepted_at)) {
        Rest::Unknown => return Err(error.to_vec()),
        Rest::Over => return Err(unblocked_reply(request.body(), request.resp3, CancelHow::Timeout)),
        Rest::Shorter(shorter) => request.fill_with(shorter),
        Rest::Same => {}
    }
    // Restart the deadline, because it waits for a leader again.
    request.accepted_at = env.now();
    request.deadline.restart(env.now(), env.settings().limits.request_deadline);
    Ok(())
}

/// Whether the own timeout of a blocking command has passed. `None` for other requests, or if the timeout is not known.
pub fn is_over(request: &Request, env: &Env) -> Option<bool> {
    let mut spans = Vec::new();
    let (spec, args) = command_of(request.body(), &mut spans).filter(|_| matches!(request.answer, Answer::Block))?;
    Some(blocking_timeout(spec, args).ok()?.is_some_and(|timeout| env.now().since(request.accepted_at) >= timeout))
}

fn rest(request: &[u8], waited: Duration) -> Rest {
    let mut spans = Vec::new();
    let Ok(()) = parse_array(request, &mut spans) else { return Rest::Unknown };
    let args = Args::new(request, &spans);
    // The proxy does not know what `$` resolved to on the previous leader.
    let can_go_on = |spec: &&CommandSpec| spec.is_blocking() && spec.group != CommandGroup::Stream;
    let Some(spec) = crate::protocol::command::resolve(args).ok().filter(can_go_on) else {
        return Rest::Unknown;
    };
    let left = match blocking_timeout(spec, args) {
        Ok(None) => return Rest::Same,
        Ok(Some(timeout)) => timeout.saturating_sub(waited),
        Err(_) => return Rest::Unknown,
    };
    if left.is_zero() {
        return Rest::Over;
    }
    let at = timeout_position(spec, args);
    // Old servers accept only whole seconds.
    let is_whole = args.get(at).iter().all(u8::is_ascii_digit);
    let left = left.as_secs_f64();
    let left = if is_whole { format!("{}", left.ceil()) } else { format!("{left:.3}") };
    let words = (0..args.len()).map(|position| if position == at { left.as_bytes() } else { args.get(position) });
    Rest::Shorter(request_of(&words.collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(line: &str) -> Vec<u8> {
        request_of(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
    }

    #[test]
    fn a_wait_goes_on_for_what_is_left_of_it() {
        for (line, rest_of_it) in [
            ("BLPOP q 10", Some("BLPOP q 8")),
            ("BRPOP a b 10.5", Some("BRPOP a b 8.250")),
            ("BLMPOP 9 1 q LEFT", Some("BLMPOP 7 1 q LEFT")),
            ("BLPOP q 0", None),
        ] {
            let expected = rest_of_it.map_or(Rest::Same, |line| Rest::Shorter(request(line)));
            assert_eq!(rest(&request(line), Duration::from_millis(2250)), expected, "{line}");
        }
        assert_eq!(rest(&request("BLPOP q 2"), Duration::from_secs(2)), Rest::Over);
        assert_eq!(rest(&request("XREAD BLOCK 5 STREAMS s $"), Duration::from_secs(2)), Rest::Unknown);
    }
}
