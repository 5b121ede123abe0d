//! etcd's API, held against a real etcd where there is one. One program for all of it: each would be compiled and linked with
//! the whole of the API.

mod checks;
mod coordination;
mod fake;
mod gateway;
mod json;
mod proxy;
mod script;
mod streams;
mod watches;
