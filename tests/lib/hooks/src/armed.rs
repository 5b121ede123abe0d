//! Arms and triggers fail points.

use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use crate::{COMPILED_IN, POINTS, POINTS_VARIABLE, Point};

/// The duration of a stall.
const STALL: Duration = Duration::from_secs(1);

/// The implementation of fail points. A program that never calls [`enable`] does not link it.
struct Hooks {
    arm: fn(u32) -> Result<(), String>,
    trigger: fn(Point) -> bool,
}

/// A fail point that has not triggered yet.
struct ArmedPoint {
    point: Point,
    action: String,
    /// The number of hits that are still skipped.
    passes: u32,
}

static HOOKS: OnceLock<Hooks> = OnceLock::new();
static ARMED: Mutex<Vec<ArmedPoint>> = Mutex::new(Vec::new());

pub(crate) fn enable() {
    HOOKS.get_or_init(|| Hooks { arm, trigger });
}

/// Marks a fail point at which a test can crash or stall the process.
#[inline(always)]
pub fn at(point: Point) {
    fails(point);
}

/// Marks a fail point that can also inject an error. Returns whether the caller should fail.
#[inline(always)]
pub fn fails(point: Point) -> bool {
    COMPILED_IN && HOOKS.get().is_some_and(|hooks| (hooks.trigger)(point))
}

/// Arms the fail points that the environment lists for a node, if the program has enabled fail points.
///
/// # Errors
///
/// Fails if an entry is malformed or names an unknown fail point.
pub fn node_started(node: u32) -> Result<(), String> {
    HOOKS.get().map_or(Ok(()), |hooks| (hooks.arm)(node))
}

fn trigger(point: Point) -> bool {
    let Some(action) = take_due(point) else {
        return false;
    };
    // Tests match this line, because a fail point that was never reached has tested nothing.
    eprintln!("fail point: {}={action}", point.name());
    match &action[..] {
        "die" => std::process::abort(),
        "fail" => true,
        _ => {
            #[allow(
                clippy::disallowed_methods,
                reason = "blocking the thread is the purpose of a stall"
            )]
            std::thread::sleep(STALL);
            false
        }
    }
}

/// Counts a hit. Returns the action if the fail point is due, and disarms it.
fn take_due(point: Point) -> Option<String> {
    let mut armed = ARMED.lock().unwrap_or_else(PoisonError::into_inner);
    let at = armed.iter().position(|armed| armed.point == point)?;
    match armed[at].passes.checked_sub(1) {
        Some(passes) => armed[at].passes = passes,
        None => return Some(armed.remove(at).action),
    }
    None
}

fn arm(node: u32) -> Result<(), String> {
    let places = std::env::var(POINTS_VARIABLE).unwrap_or_default();
    for place in places.split(',').filter(|place| !place.is_empty()) {
        arm_one(node, place).map_err(|why| format!("{POINTS_VARIABLE}: `{place}`: {why}"))?;
    }
    Ok(())
}

/// Arms one entry of the form `NODE/NAME=ACTION@PASSES`.
fn arm_one(node: u32, place: &str) -> Result<(), String> {
    let number = |text: &str| {
        let number = text.parse::<u32>();
        number.map_err(|_| format!("`{text}` is not a number"))
    };
    let (whose, place) = place.split_once('/').ok_or("expected NODE/NAME")?;
    let (place, passes) = match place.split_once('@') {
        Some((place, passes)) => (place, number(passes)?),
        None => (place, 0),
    };
    let (name, action) = place.split_once('=').unwrap_or((place, "die"));
    let point = POINTS.iter().find(|point| point.name() == name);
    let point = *point.ok_or_else(|| format!("there is no fail point `{name}`"))?;
    match action {
        "die" | "stall" => {}
        "fail" if point.can_fail() => {}
        _ => return Err(format!("this fail point can't {action}")),
    }
    if number(whose)? == node {
        let mut armed = ARMED.lock().unwrap_or_else(PoisonError::into_inner);
        armed.retain(|armed| armed.point != point);
        armed.push(ArmedPoint {
            point,
            action: action.to_owned(),
            passes,
        });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::*;

    #[test]
    fn fail_point_triggers_once_after_its_skipped_hits() {
        arm_one(2, "2/router-answered=fail@2").unwrap();
        let fired: Vec<bool> = (0..5).map(|_| trigger(ROUTER_ANSWERED)).collect();
        assert_eq!(fired, [false, false, true, false, false]);
        arm_one(2, "3/log-writing=fail").unwrap();
        assert!(
            !trigger(LOG_WRITING),
            "the fail point is armed for another node"
        );
    }

    #[test]
    fn malformed_fail_points_are_reported() {
        for (place, why) in [
            ("log-writing", "NODE/NAME"),
            ("x/log-writing", "not a number"),
            ("2/log-writing@x", "not a number"),
            ("2/a-good-day", "there is no"),
            ("2/log-synced=fail", "can't fail"),
            ("2/log-synced=sing", "can't sing"),
        ] {
            let refused = arm_one(2, place).unwrap_err();
            assert!(refused.contains(why), "{place}: {refused}");
        }
    }
}
