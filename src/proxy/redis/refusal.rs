//! Recognizes error replies that are about the server's state rather than the request.

/// Why a server did not execute a request. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerRefusal {
    /// It is a replica: the request is for the leader.
    NotLeader,
    /// It is loading its data.
    Loading,
    /// It is a replica that has lost its leader, and is configured not to serve stale data.
    LeaderDown,
    /// It is a Redis Cluster node, which a file of Redis shards cannot use.
    Cluster,
    /// A script or module keeps it busy. It is still the leader, and gives all clients the same error.
    Busy,
    /// It became a replica while a client was blocked on it. The client received nothing.
    WaitEnded,
}

const READ_ONLY: &[u8] = b"READONLY You can't write against a read only";
/// Redis, Valkey and others put their own name before this text.
const LOADING: &[u8] = b"is loading the dataset in memory";
const LEADER_DOWN: &[u8] = b"MASTERDOWN Link with MASTER is down";
const BUSY: &[u8] = b"is busy running a ";
/// `CLIENT UNBLOCK` uses the same code with a different text.
const WAIT_ENDED: &[u8] = b"UNBLOCKED force unblock from blocking operation";
/// In cluster mode, the text mentions cluster connections between these two parts.
const TOO_MANY: [&[u8]; 2] = [b"ERR max number of clients", b" reached"];

fn find(text: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(text, part).is_some()
}

impl ServerRefusal {
    /// A replica's reply to a write.
    pub const READ_ONLY: &[u8] = b"-READONLY You can't write against a read only replica.\r\n";

    /// Classifies an error reply, if it means that the server cannot serve the request.
    pub fn of(reply: &[u8]) -> Option<Self> {
        let text = reply.strip_prefix(b"-")?;
        let code = text.split(|byte| matches!(byte, b' ' | b'\r')).next()?;
        // A script with side effects may fail with the same code, so match the server's own text too.
        match code {
            b"READONLY" => text.starts_with(READ_ONLY).then_some(Self::NotLeader),
            b"LOADING" => find(text, LOADING).then_some(Self::Loading),
            b"MASTERDOWN" => text.starts_with(LEADER_DOWN).then_some(Self::LeaderDown),
            b"MOVED" | b"ASK" | b"CLUSTERDOWN" => Some(Self::Cluster),
            b"BUSY" => find(text, BUSY).then_some(Self::Busy),
            b"UNBLOCKED" => text.starts_with(WAIT_ENDED).then_some(Self::WaitEnded),
            _ => None,
        }
    }
}

/// Whether an error in the handshake rejects the whole connection, because of authentication or the connection limit. The server or the
/// proxy then closes it.
pub fn refuses_connection(reply: &[u8]) -> bool {
    let Some(text) = reply.strip_prefix(b"-") else { return false };
    let code = text.split(|byte| matches!(byte, b' ' | b'\r')).next().unwrap_or_default();
    let is_full = text.starts_with(TOO_MANY[0]) && find(text, TOO_MANY[1]);
    matches!(code, b"NOAUTH" | b"WRONGPASS" | b"DENIED") || is_full
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_errors_about_the_server_are_refusals() {
        for (reply, refusal) in [
            ("-READONLY You can't write against a read only replica.\r\n", Some(ServerRefusal::NotLeader)),
            ("-LOADING Redis is loading the dataset in memory\r\n", Some(ServerRefusal::Loading)),
            ("-MASTERDOWN Link with MASTER is down\r\n", Some(ServerRefusal::LeaderDown)),
            ("-MOVED 1 127.0.0.1:1\r\n", Some(ServerRefusal::Cluster)),
            ("-CLUSTERDOWN Hash slot not served\r\n", Some(ServerRefusal::Cluster)),
            ("-READONLY maintenance, says a script\r\n", None),
            ("-LOADING Valkey is loading the dataset in memory\r\n", Some(ServerRefusal::Loading)),
            ("-LOADING dock is full\r\n", None),
            ("-BUSY Valkey is busy running a script. You can only call SCRIPT KILL.\r\n", Some(ServerRefusal::Busy)),
            ("-BUSY Redis is busy running a module command.\r\n", Some(ServerRefusal::Busy)),
            ("-BUSYKEY Target key name already exists.\r\n", None),
            (
                "-UNBLOCKED force unblock from blocking operation, instance state changed\r\n",
                Some(ServerRefusal::WaitEnded),
            ),
            ("-UNBLOCKED client unblocked via CLIENT UNBLOCK\r\n", None),
            ("-ERR READONLY\r\n", None),
            ("-READONLYX\r\n", None),
            ("-WRONGTYPE no\r\n", None),
            ("+READONLY\r\n", None),
            ("-\r\n", None),
        ] {
            assert_eq!(ServerRefusal::of(reply.as_bytes()), refusal, "{reply}");
        }
    }

    #[test]
    fn a_connection_is_refused_in_these_words() {
        for (reply, is_refused) in [
            ("-ERR max number of clients reached\r\n", true),
            ("-ERR max number of clients + cluster connections reached\r\n", true),
            ("-DENIED Redis is running in protected mode because protected mode is enabled\r\n", true),
            ("-NOAUTH Authentication required.\r\n", true),
            ("-NOPERM this user has no permissions to run the 'info' command\r\n", false),
            ("-ERR unknown command 'ROLE'\r\n", false),
            ("-BUSY Redis is busy running a script.\r\n", false),
            ("*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n", false),
        ] {
            assert_eq!(refuses_connection(reply.as_bytes()), is_refused, "{reply}");
        }
    }
}
