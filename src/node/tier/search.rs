//! A question that only the disk can answer. One part of a replica asks it, and takes the answer in a later turn.

/// At most one search of a kind runs at a time.
#[derive(Debug)]
pub enum Search<Question, Answer> {
    Idle,
    Wanted(Question),
    Running,
    Found(Answer),
}

impl<Question, Answer> Search<Question, Answer> {
    /// Asks, unless a search is running. Returns whether it did.
    pub fn want(&mut self, question: Question) -> bool {
        let is_free = !matches!(self, Self::Running);
        if is_free {
            *self = Self::Wanted(question);
        }
        is_free
    }

    pub const fn is_wanted(&self) -> bool {
        matches!(self, Self::Wanted(_))
    }

    pub(super) fn start(&mut self) -> Option<Question> {
        match std::mem::replace(self, Self::Running) {
            Self::Wanted(question) => return Some(question),
            other => *self = other,
        }
        None
    }

    pub(super) fn found(&mut self, answer: Answer) {
        *self = Self::Found(answer);
    }

    pub fn take(&mut self) -> Option<Answer> {
        match std::mem::replace(self, Self::Idle) {
            Self::Found(answer) => return Some(answer),
            other => *self = other,
        }
        None
    }
}
