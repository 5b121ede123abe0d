//! The HTTP/1.1 client for Caucus and for etcd's JSON gateway: keep-alive connections with one request in flight.

mod caucus;
mod connection;
mod etcd_gateway;

pub(super) use connection::HttpConnection;
