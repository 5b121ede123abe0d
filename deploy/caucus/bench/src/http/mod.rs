//! A minimal HTTP/1.1 client for Caucus and for etcd's JSON gateway.
//!
//! The client shares the cores with the servers under load, so it implements only what a benchmark needs: keep-alive,
//! one request in flight, and one write and usually one read per request.

mod caucus;
mod connection;
mod etcd_gateway;
mod hinted;
mod response;

pub(super) use connection::HttpConnection;
pub(super) use hinted::HintedConnection;
