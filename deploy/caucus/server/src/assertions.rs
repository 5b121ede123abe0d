//! Ends the process when an `invariant!` fails.
//!
//! A panic ends only its task, so the node would keep running without a sequencer or a state machine, and still report
//! itself as healthy. Other panics keep that behavior, because a bug in a request handler must not let a client stop the node.

/// Installs the panic hook of a node's process; called once.
pub(crate) fn exit_on_failure() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |info| {
        print(info);
        if !caucus_sync::is_invariant_failure() {
            return;
        }
        let rule = info.payload_as_str();
        tracing::error!(rule, "a safety assertion has failed; the node exits");
        // A clean shutdown would flush a state that violates the rule. The next start recovers as after a crash.
        std::process::abort();
    }));
}
