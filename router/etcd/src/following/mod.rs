//! Serves etcd's API while the cluster follows an etcd (router/protocols/follower-mode.md).
//!
//! ```text
//!  write, lease call ─▶ authorize ─▶ etcd ─┬▶ its response, under this cluster's IDs
//!                                          ╰▶ fenced: hold ─┬▶ promoted: served locally
//!                                                           ╰▶ aborted: forwarded again
//!  linearizable read ─▶ etcd's revision ─▶ the frontier reaches it ─▶ served locally
//! ```
//!
//! The services enter this module only if [`may_follow`](caucus_access::Accessor::may_follow) holds. Its entry points return
//! boxed futures, which keeps those of the services small. The result `None` means that this cluster serves the call.

mod calls;
mod compaction;
mod forward;
mod leases;
mod reads;
mod rules;
mod upstream;
