//! Load through the Rust client library, with its idempotency keys, hints and retries.

use std::time::Duration;

use caucus_sdk::{Client, Endpoints};

use crate::args::Args;
use crate::error::RequestFailure;
use crate::target::BenchConnection;
use crate::workload::Request;

/// The library's default, which includes the retries.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// One instance of the library. Logical clients share it, like the tasks of one application.
#[derive(Clone)]
pub(super) struct RustClientConnection {
    client: Client,
}

impl BenchConnection for RustClientConnection {
    async fn open(args: &Args, endpoint: &str) -> Result<Self, RequestFailure> {
        let mut bases = args.endpoints.clone();
        let own = bases.iter().position(|known| known == endpoint);
        bases.rotate_left(own.expect("the driver opens only configured endpoints"));
        let mut endpoints = Endpoints::with_tls(&bases, REQUEST_TIMEOUT, &args.tls.files())
            .map_err(|error| RequestFailure::Broken(error.to_string()))?;
        if let Ok(Some((user, password))) = args.sign_in.credentials() {
            endpoints = endpoints.signed_in(user, password);
        }
        let client = Client::of(endpoints);
        Ok(RustClientConnection { client })
    }

    fn share(&self) -> Option<Self> {
        Some(self.clone())
    }

    async fn execute(&mut self, request: &Request<'_>) -> Result<(), RequestFailure> {
        match request {
            Request::Put(pair) => {
                let value = pair.value.to_owned();
                self.client.put_bytes(pair.key, "text/plain", value).await?;
                Ok(())
            }
            Request::Get(pair) => match self.client.get(pair.key).await? {
                Some(_) => Ok(()),
                None => Err(RequestFailure::Refused(format!(
                    "the key {} does not exist",
                    pair.key
                ))),
            },
            Request::Batch(_)
            | Request::Txn(_)
            | Request::List(_)
            | Request::Lock(_)
            | Request::Publish(..) => unreachable!("option validation rejects these workloads"),
        }
    }
}
