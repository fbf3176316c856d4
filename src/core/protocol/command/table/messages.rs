//! Pub/sub commands. With Redis servers as shards, the rows in `foreign` route them instead.

use super::*;
use crate::topology::history::MESSAGES_FROM;

/// Cluster clients route by these.
const CHANNEL: &[KeySpec] = &[key(1, &[NotKey])];
const CHANNELS: &[KeySpec] = &[CHANNEL[0].through(-1, 1)];

const fn row(name: &'static str, arity: i8, since: &'static str, summary: &'static str) -> CommandSpec {
    command(name, arity).level(MESSAGES_FROM).docs(CommandGroup::PubSub, since, "O(N)", summary)
}

impl CommandSpec {
    const fn of_messages(self, flags: &[Flag]) -> Self {
        self.flags(flags).categories(&[Category::PubSub])
    }
}

const LISTENS: &[Flag] = &[PubSub, NoScript, Loading, Stale];
const PUBLISHES: &[Flag] = &[PubSub, Loading, Stale, Fast];
const ASKS: &[Flag] = &[PubSub, Loading, Stale];

#[rustfmt::skip]
pub(super) const MESSAGES: &[CommandSpec] = &[
    row("subscribe", -2, "2.0.0", "Subscribes to channels.").of_messages(LISTENS),
    row("psubscribe", -2, "2.0.0", "Subscribes to all channels that match patterns.").of_messages(LISTENS),
    row("ssubscribe", -2, "7.0.0", "Subscribes to sharded channels.").of_messages(LISTENS).keys(CHANNELS),
    row("unsubscribe", -1, "2.0.0", "Unsubscribes from channels.").of_messages(LISTENS),
    row("punsubscribe", -1, "2.0.0", "Unsubscribes from patterns.").of_messages(LISTENS),
    row("sunsubscribe", -1, "7.0.0", "Unsubscribes from sharded channels.").of_messages(LISTENS).keys(CHANNELS),
    row("publish", 3, "2.0.0", "Sends a message to a channel.").of_messages(PUBLISHES),
    row("spublish", 3, "7.0.0", "Sends a message to a sharded channel.").of_messages(PUBLISHES).keys(CHANNEL),
    row("pubsub", -2, "2.8.0", "Inspects channels and their subscribers.").subcommands(&[
        row("pubsub|channels", -2, "2.8.0", "Lists the channels that have subscribers.").of_messages(ASKS),
        row("pubsub|help", 2, "6.2.0", "Describes the subcommands.").flags(&[Loading, Stale]),
        row("pubsub|numpat", 2, "2.8.0", "Counts the patterns that have subscribers.").of_messages(ASKS),
        row("pubsub|numsub", -2, "2.8.0", "Counts the subscribers of channels.").of_messages(ASKS),
        row("pubsub|shardchannels", -2, "7.0.0", "Lists the sharded channels that have subscribers.").of_messages(ASKS),
        row("pubsub|shardnumsub", -2, "7.0.0", "Counts the subscribers of sharded channels.").of_messages(ASKS),
    ]),
];
