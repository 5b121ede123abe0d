//! Node crashes, power loss, disk faults and fail points.

mod corruption;
mod exits;
mod fail_points;
mod full_disk;
mod lost_disk;
mod lost_group;
mod mixed_workload;
mod node_crashes;
mod partial;
mod planted;
mod power_loss;
mod slow_disk;
mod unstarted_group;
