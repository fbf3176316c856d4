//! Command flags, ACL categories and key flags, as bit sets in the order in which Redis lists them.

macro_rules! words {
    ($(#[$set_doc:meta])* $set:ident of $(#[$doc:meta])* $word:ident { $($variant:ident $text:literal)+ }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[allow(missing_docs, reason = "the words are Redis's")]
        pub enum $word { $($variant),+ }

        impl $word {
            const ALL: &[(Self, &str)] = &[$((Self::$variant, $text)),+];

            pub fn names() -> impl ExactSizeIterator<Item = &'static str> {
                Self::ALL.iter().map(|(_, name)| *name)
            }

            /// Parses a name, ignoring case.
            pub fn named(text: &[u8]) -> Option<Self> {
                Self::ALL.iter().find(|(_, name)| name.as_bytes().eq_ignore_ascii_case(text)).map(|(word, _)| *word)
            }
        }

        $(#[$set_doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub struct $set(u32);

        impl $set {
            pub const fn of(words: &[$word]) -> Self {
                let (mut bits, mut at) = (0, 0);
                while at < words.len() {
                    bits |= 1 << words[at] as u32;
                    at += 1;
                }
                Self(bits)
            }

            pub const fn has(self, word: $word) -> bool {
                self.0 >> word as u32 & 1 == 1
            }

            /// Whether the sets intersect.
            pub const fn meets(self, other: Self) -> bool {
                self.0 & other.0 != 0
            }

            pub fn names(self) -> impl Iterator<Item = &'static str> {
                $word::ALL.iter().filter(move |(word, _)| self.has(*word)).map(|(_, name)| *name)
            }
        }
    };
}

words! {
    /// A set of command flags.
    Flags of
    /// A command flag.
    Flag {
        Write "write"
        Read "readonly"
        DenyOom "denyoom"
        Admin "admin"
        PubSub "pubsub"
        NoScript "noscript"
        Blocking "blocking"
        Loading "loading"
        Stale "stale"
        SkipMonitor "skip_monitor"
        SkipSlowLog "skip_slowlog"
        Asking "asking"
        Fast "fast"
        NoAuth "no_auth"
        NoMandatoryKeys "no_mandatory_keys"
        NoAsyncLoading "no_async_loading"
        NoMulti "no_multi"
        MovableKeys "movablekeys"
        AllowBusy "allow_busy"
    }
}

words! {
    /// A set of ACL categories.
    Categories of
    /// An ACL category.
    Category {
        Keyspace "keyspace"
        Read "read"
        Write "write"
        Set "set"
        SortedSet "sortedset"
        List "list"
        Hash "hash"
        String "string"
        Bitmap "bitmap"
        HyperLogLog "hyperloglog"
        Geo "geo"
        Stream "stream"
        PubSub "pubsub"
        Admin "admin"
        Fast "fast"
        Slow "slow"
        Blocking "blocking"
        Dangerous "dangerous"
        Connection "connection"
        Transaction "transaction"
        Scripting "scripting"
        Json "json"
        Bloom "bloom" Search "search"
    }
}

words! {
    /// A set of key flags.
    KeyFlags of
    /// How a command accesses a key.
    KeyFlag {
        Ro "RO"
        Rw "RW"
        Ow "OW"
        Rm "RM"
        Access "access"
        Update "update"
        Insert "insert"
        Delete "delete"
        NotKey "not_key"
        Incomplete "incomplete"
        VariableFlags "variable_flags"
    }
}

impl Categories {
    /// The categories that follow from a command's flags.
    pub(super) const fn implied_by(flags: Flags) -> Self {
        let mut set = Self::of(&[if flags.has(Flag::Fast) { Category::Fast } else { Category::Slow }]);
        if flags.has(Flag::Write) {
            set = set.and(Self::of(&[Category::Write]));
        }
        if flags.has(Flag::Read) {
            set = set.and(Self::of(&[Category::Read]));
        }
        if flags.has(Flag::Admin) {
            set = set.and(Self::of(&[Category::Admin, Category::Dangerous]));
        }
        set
    }

    pub(super) const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}
