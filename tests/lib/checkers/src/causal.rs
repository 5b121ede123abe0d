//! The causality checker. For each pair of keys, a client writes a number to the cause, waits for the acknowledgement,
//! and then writes the same number to the effect, which is stored elsewhere. The numbers of a pair increase.
//!
//! A pair consists of a key `…/cause…` and the same key with `effect` substituted. The reads of one operation are
//! atomic. Reads of different operations are ordered if one completed before the other started. Revisions are ignored.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::{History, HistoryStep, Outcome};

const NAME: &str = "causal";

/// A number returned by a read.
#[derive(Debug, Clone, Copy)]
struct CausalRead {
    number: u64,
    begun: u64,
    ended: u64,
    index: u64,
}

#[derive(Debug, Default)]
struct CausalPair {
    causes: Vec<CausalRead>,
    effects: Vec<CausalRead>,
}

/// Checks all cause and effect pairs in a history.
pub fn check(history: &History) -> Vec<Violation> {
    let mut found = Vec::new();
    for (effect, pair) in pairs(history) {
        pair.check(&effect, &mut found);
    }
    found
}

fn pairs(history: &History) -> BTreeMap<String, CausalPair> {
    let mut pairs: BTreeMap<String, CausalPair> = BTreeMap::new();
    for operation in history.operations() {
        let writes = operation.steps.iter().any(HistoryStep::writes);
        if operation.outcome != Outcome::Ok || !operation.held || writes || operation.stale {
            continue;
        }
        for step in &operation.steps {
            let HistoryStep::Read(key, value) = step else {
                continue;
            };
            let seen = CausalRead {
                number: value.as_u64().unwrap_or(0),
                begun: operation.begun,
                ended: operation.ended,
                index: operation.index,
            };
            if key.contains("/cause") {
                let effect = key.replacen("/cause", "/effect", 1);
                pairs.entry(effect).or_default().causes.push(seen);
            } else if key.contains("/effect") {
                pairs.entry(key.clone()).or_default().effects.push(seen);
            }
        }
    }
    pairs
}

impl CausalPair {
    fn check(mut self, effect: &str, found: &mut Vec<Violation>) {
        self.effects.sort_by_key(|seen| seen.ended);
        self.causes.sort_by_key(|seen| seen.begun);
        let mut before = self.effects.iter().peekable();
        let mut highest: Option<CausalRead> = None;
        for cause in &self.causes {
            while let Some(seen) = before.next_if(|seen| seen.ended < cause.begun) {
                if highest.is_none_or(|highest| seen.number > highest.number) {
                    highest = Some(*seen);
                }
            }
            let together = self.effects.iter().find(|seen| seen.index == cause.index);
            for seen in [highest.as_ref(), together].into_iter().flatten() {
                if seen.number > cause.number {
                    let why = format!(
                        "{effect} is {} in line {}, but its cause is still {}",
                        seen.number, seen.index, cause.number
                    );
                    found.push(Violation::new(NAME, cause.index, why));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::synthetic::{HistoryBuilder, ok};

    fn begin() -> HistoryBuilder {
        HistoryBuilder::new()
            .then(ok(5, r#"[["w","/p/cause1/r",1]]"#))
            .then(ok(6, r#"[["w","/p/effect1/r",1]]"#))
            .then(ok(7, r#"[["w","/p/cause1/r",2]]"#))
            .then(ok(8, r#"[["w","/p/effect1/r",2]]"#))
    }

    fn reads(steps: &[&str]) -> usize {
        let made = steps
            .iter()
            .fold(begin(), |made, steps| made.then(ok(8, steps)));
        check(&made.history()).len()
    }

    #[test]
    fn effect_is_never_visible_before_its_cause() {
        for good in [
            &[r#"[["r","/p/cause1/r",2],["r","/p/effect1/r",2]]"#][..],
            &[r#"[["r","/p/effect1/r",1],["r","/p/cause1/r",2]]"#],
            &[r#"[["r","/p/effect1/r",null],["r","/p/cause1/r",null]]"#],
            &[r#"[["r","/p/effect1/r",1]]"#, r#"[["r","/p/cause1/r",1]]"#],
            &[r#"[["r","/p/cause1/r",1]]"#, r#"[["r","/p/effect1/r",2]]"#],
            &[r#"[["r","/p/effect1/r",2]]"#, r#"[["r","/p/cause2/r",1]]"#],
        ] {
            assert_eq!(reads(good), 0, "{good:?}");
        }
        for bad in [
            &[r#"[["r","/p/effect1/r",2],["r","/p/cause1/r",1]]"#][..],
            &[r#"[["r","/p/cause1/r",null],["r","/p/effect1/r",1]]"#],
            &[r#"[["r","/p/effect1/r",2]]"#, r#"[["r","/p/cause1/r",1]]"#],
            &[
                r#"[["r","/p/effect1/r",1]]"#,
                r#"[["r","/p/cause1/r",null]]"#,
            ],
            &[
                r#"[["r","/p/effect1/r",2]]"#,
                r#"[["r","/p/effect1/r",2]]"#,
                r#"[["r","/p/x",2]]"#,
                r#"[["r","/p/cause1/r",1]]"#,
            ],
        ] {
            assert_eq!(reads(bad), 1, "{bad:?}");
        }
    }
}
