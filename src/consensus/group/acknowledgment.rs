//! Suppresses duplicate append acknowledgments.
//!
//! A follower acknowledges every append, even one that only carries the commit index, when the leader already knows its match index. With
//! a single client, these are two of the nine messages per write, and each wakes the leader just as the next write arrives.

use raft::eraftpb::MessageType;

use super::Message;

/// The recipient, term and index of the last acknowledgment.
#[derive(Debug, Default)]
pub(super) struct LastAcknowledgment(Option<(u64, u64, u64)>);

impl LastAcknowledgment {
    /// Whether to send a message. The first duplicate of an acknowledgment is dropped. The next one is sent, because the original may
    /// have been lost, and a leader that retries needs a response.
    pub(super) fn is_worth_sending(&mut self, message: &Message) -> bool {
        if message.get_msg_type() != MessageType::MsgAppendResponse || message.reject {
            return true;
        }
        let this = Some((message.to, message.term, message.index));
        let repeats = self.0 == this;
        self.0 = this.filter(|_| !repeats);
        !repeats
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledgment(to: u64, term: u64, index: u64) -> Message {
        let mut message = Message { to, term, index, ..Message::default() };
        message.set_msg_type(MessageType::MsgAppendResponse);
        message
    }

    #[test]
    fn a_repetition_is_left_out_once_and_news_never() {
        let mut last = LastAcknowledgment::default();
        let mut sent = |message| last.is_worth_sending(&message);
        assert!(sent(acknowledgment(1, 5, 7)));
        assert!(!sent(acknowledgment(1, 5, 7)));
        assert!(sent(acknowledgment(1, 5, 7)), "the first may have been lost");
        for news in [acknowledgment(1, 5, 8), acknowledgment(1, 6, 8), acknowledgment(2, 6, 8), acknowledgment(2, 6, 7)]
        {
            assert!(sent(news));
        }
        let refusal = Message { reject: true, ..acknowledgment(2, 6, 7) };
        assert!(sent(refusal.clone()) && sent(refusal), "a refusal asks for something");
        let mut beat = acknowledgment(2, 6, 7);
        beat.set_msg_type(MessageType::MsgHeartbeatResponse);
        assert!(sent(beat));
    }
}
