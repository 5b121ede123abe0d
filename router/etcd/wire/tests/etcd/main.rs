//! Tests the etcd API, against a real etcd if one is installed. All tests share one binary, because each binary would
//! compile and link the whole API.

mod checks;
mod coordination;
mod fake;
mod gateway;
mod json;
mod proxy;
mod script;
mod streams;
mod watches;
