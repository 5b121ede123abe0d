//! The times at which a watch says how far it is, though nothing happens.

/// Of one watch whose client asked for that. It is looked at once an interval.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// Something was told since the last look.
    told: bool,
    /// It was quiet, is to get to a revision, and hasn't yet.
    due: bool,
}

impl Pace {
    /// An interval is over: whether it was quiet and is to say how far it is.
    pub(super) fn look(&mut self) -> bool {
        !std::mem::take(&mut self.told) && !self.due
    }

    /// It can be asked how far it is; `false`: something was told meanwhile.
    pub(super) fn ask(&mut self) -> bool {
        self.due = !self.told;
        self.due
    }

    /// It has got further, with or without events to tell; whether that is to be said by itself.
    pub(super) fn goes_on(&mut self, tells: bool) -> bool {
        self.told |= tells;
        std::mem::take(&mut self.due) && !tells
    }

    /// It begins anew: what it was asked is forgotten.
    pub(super) fn restart(&mut self) {
        self.due = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_watch_speaks_every_interval() {
        let mut pace = Pace::default();
        for _ in 0..3 {
            assert!(pace.look() && pace.ask());
            assert!(!pace.look(), "it is asked once");
            assert!(pace.goes_on(false));
            assert!(!pace.goes_on(false), "it has spoken");
        }
    }

    #[test]
    fn progress_is_told_only_if_nothing_else_was() {
        let mut pace = Pace::default();
        assert!(!pace.goes_on(true));
        assert!(!pace.look(), "something was told in this interval");
        assert!(pace.look(), "nothing was in the next");
        assert!(!pace.goes_on(true));
        assert!(!pace.ask(), "an event was quicker");
        assert!(!pace.look());
        assert!(pace.look() && pace.ask());
        assert!(!pace.goes_on(true), "the event says it");
        pace.restart();
        assert!(!pace.look());
        assert!(pace.look() && pace.ask());
        pace.restart();
        assert!(pace.look(), "it is asked again");
    }
}
