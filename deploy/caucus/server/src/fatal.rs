//! The exit codes of the server's errors.

use caucus_process::fatal::Fatal;

use crate::node::NodeError;
use crate::{config, identity};

impl From<config::Error> for Fatal {
    fn from(error: config::Error) -> Self {
        if error.is_transient {
            return Fatal::failed(error);
        }
        Fatal::setup(error)
    }
}

impl From<identity::Error> for Fatal {
    fn from(error: identity::Error) -> Self {
        match error.is_setup() {
            true => Fatal::setup(error),
            false => Fatal::failed(error),
        }
    }
}

impl From<NodeError> for Fatal {
    fn from(error: NodeError) -> Self {
        match error.is_setup() {
            true => Fatal::setup(error),
            false => Fatal::failed(error),
        }
    }
}
