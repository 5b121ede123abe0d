//! etcd's validators judge nodes whose threads pause at random. `tests/long/pauses` sets `PAUSES_SEED` and `PAUSES_SECONDS`.

use caucus_tests::layout::LayoutChanger;
use caucus_tests::report_skip;
use caucus_tests::servers::Servers;
use caucus_tests::wait::Stopwatch;

use super::faults::{DIRECTORY, EVENTS, await_events};
use super::{Recorder, TRAFFIC, assert_accepted, program, setting};

/// The validators reject a history with fewer than 100 revisions.
const EVENTS_MIN: usize = 300;

#[test]
fn etcd_validators_accept_histories_while_threads_pause() {
    let program = match program() {
        Ok(program) => program,
        Err(why) => return report_skip(why),
    };
    let (seed, seconds) = (setting("PAUSES_SEED", 0), setting("PAUSES_SECONDS", 20));
    let traffic = TRAFFIC[(seed % TRAFFIC.len() as u64) as usize];
    let mut servers = Servers::start_pausing(3, seed);
    let name = format!("pauses-{seed}");
    let recorder = Recorder::start(program, &name, traffic, &servers.endpoints());
    let mut layout = LayoutChanger::new(&mut servers, seed);
    let begun = Stopwatch::start();
    for cycle in 0_u32.. {
        await_events(&recorder, EVENTS);
        layout.move_vnode(DIRECTORY);
        let keys = await_events(&recorder, EVENTS);
        let names = Vec::from_iter(keys.iter().filter_map(|key| key.strip_prefix(DIRECTORY)));
        layout.split(DIRECTORY, names[names.len() / 2]);
        await_events(&recorder, EVENTS);
        layout.set_rule(&format!("/ruled{cycle}/"));
        layout.merge(DIRECTORY);
        layout.transfer_leader();
        if begun.elapsed().as_secs() >= seconds && recorder.written_keys().len() >= EVENTS_MIN {
            break;
        }
    }
    let summary = assert_accepted(program, &recorder.stop());
    let pauses = Vec::from_iter(servers.nodes().map(|node| servers.pauses(node)));
    eprint!("seed {seed}: {traffic}, pauses by node: {pauses:?}; {summary}");
    assert!(!pauses.contains(&0), "a node never paused");
}
