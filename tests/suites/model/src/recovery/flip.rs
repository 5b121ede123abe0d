//! Model `recovery::flip`: a vnode moves, and the placement group or the source group loses its quorum at any point. Unless the
//! recovery is refused, exactly the catalog's owner serves the vnode in the end.

use crate::checker::TransitionSystem;

pub(super) const OWNER: &str = "the catalog and the groups disagree on the owner";

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(super) struct LostFlip {
    /// Whether a recovered catalog starts from the newest map of any node.
    pub(super) adopts_map: bool,
    /// Whether it flips a move whose source is frozen or whose target has taken the vnode.
    pub(super) flips_frozen: bool,
    /// Whether a source that serves a flipped vnode is refused.
    pub(super) checks_owners: bool,
}

pub(super) const CORRECT: LostFlip = LostFlip {
    adopts_map: true,
    flips_frozen: true,
    checks_owners: true,
};

/// The stages of the source group.
const SERVES: u8 = 0;
const FROZEN: u8 = 1;
const LEFT: u8 = 2;
/// The stages of the move in a catalog or a map.
const UNKNOWN: u8 = 0;
const BEGUN: u8 = 1;
const FLIPPED: u8 = 2;

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct LostFlipState {
    catalog: u8,
    /// The newest map of a surviving node.
    map: u8,
    source: u8,
    /// Whether the source has received the response to its Flip.
    is_told: bool,
    is_taken: bool,
    is_recovered: bool,
    is_refused: bool,
}

impl LostFlip {
    fn recover_placement(&self, s: &LostFlipState, survivor: u8) -> LostFlipState {
        let adopted = if self.adopts_map { s.map } else { survivor };
        let flips = self.flips_frozen && adopted == BEGUN && (s.source == FROZEN || s.is_taken);
        let catalog = if flips { FLIPPED } else { adopted };
        LostFlipState {
            catalog,
            map: catalog,
            is_recovered: true,
            ..*s
        }
    }
}

/// The steps of the vnode move itself.
fn move_steps(s: &LostFlipState, out: &mut Vec<(&'static str, LostFlipState)>) {
    let mut step = |is_enabled: bool, action, next: LostFlipState| {
        out.extend((is_enabled && !s.is_refused).then_some((action, next)));
    };
    let (is_frozen, is_flipped) = (s.source == FROZEN, s.catalog == FLIPPED);
    step(
        s.catalog == UNKNOWN && !s.is_recovered,
        "begin",
        LostFlipState {
            catalog: BEGUN,
            ..*s
        },
    );
    step(
        s.map < s.catalog,
        "publish the map",
        LostFlipState {
            map: s.catalog,
            ..*s
        },
    );
    step(
        s.source == SERVES && s.map == BEGUN && !is_flipped,
        "freeze",
        LostFlipState {
            source: FROZEN,
            ..*s
        },
    );
    step(
        is_frozen && !s.is_told && s.catalog == BEGUN,
        "flip",
        LostFlipState {
            catalog: FLIPPED,
            ..*s
        },
    );
    step(
        is_frozen && is_flipped && !s.is_told,
        "respond",
        LostFlipState {
            is_told: true,
            ..*s
        },
    );
    step(
        is_frozen && !s.is_told && s.catalog == UNKNOWN,
        "thaw",
        LostFlipState {
            source: SERVES,
            ..*s
        },
    );
    step(
        s.is_told && !s.is_taken,
        "take",
        LostFlipState {
            is_taken: true,
            ..*s
        },
    );
    step(
        is_frozen && s.is_told && s.is_taken,
        "let go",
        LostFlipState { source: LEFT, ..*s },
    );
}

impl TransitionSystem for LostFlip {
    type State = LostFlipState;
    type Action = &'static str;

    fn init(&self) -> LostFlipState {
        LostFlipState::default()
    }

    fn next(&self, s: &LostFlipState, out: &mut Vec<(&'static str, LostFlipState)>) {
        move_steps(s, out);
        let mut step = |is_enabled: bool, action, next: LostFlipState| {
            out.extend((is_enabled && !s.is_refused).then_some((action, next)));
        };
        let is_flipped = s.catalog == FLIPPED;
        for survivor in UNKNOWN..=s.catalog {
            step(
                !s.is_recovered,
                "recover the placement group",
                self.recover_placement(s, survivor),
            );
        }
        for source in SERVES..=s.source {
            let recovered = LostFlipState {
                source,
                is_told: false,
                is_recovered: true,
                is_refused: self.checks_owners && is_flipped && source == SERVES,
                ..*s
            };
            step(!s.is_recovered, "recover the source", recovered);
        }
    }

    fn violation(&self, _: &LostFlipState) -> Option<&'static str> {
        None
    }

    fn terminal(&self, s: &LostFlipState) -> Option<&'static str> {
        let expected = match s.catalog {
            FLIPPED => (LEFT, true),
            _ => (SERVES, false),
        };
        (!s.is_refused && (s.source, s.is_taken) != expected).then_some(OWNER)
    }
}
