//! Name resolution that may take longer than a connection attempt.
//!
//! If the first name server is down, each lookup takes seconds, and the attempt that has started it times out. The lookup
//! therefore continues, and its result serves later attempts for as long as the lookup took. The result of a fast lookup
//! expires almost at once, so a changed address takes effect without delay.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, MutexGuard};

use caucus_sync::Mutex;
use tokio::net::lookup_host;
use tokio::time::Instant;

/// The socket addresses and their expiry time, by `host:port`.
type RecentLookups = BTreeMap<String, (Vec<SocketAddr>, Instant)>;

/// Resolves peer addresses. Clones share their results.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerResolver(Arc<Mutex<RecentLookups>>);

impl PeerResolver {
    /// Returns the socket addresses of `host:port`.
    pub(crate) async fn resolve(&self, addr: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = addr.parse::<SocketAddr>() {
            return Ok(vec![literal]);
        }
        let name = addr.to_owned();
        let lookup = async move { lookup_host(name).await.map(Vec::from_iter) };
        self.resolve_with(addr.to_owned(), lookup).await
    }

    async fn resolve_with(
        &self,
        addr: String,
        lookup: impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    ) -> io::Result<Vec<SocketAddr>> {
        let recent = self.unexpired().get(&addr).cloned();
        if let Some((found, _)) = recent {
            return Ok(found);
        }
        let (resolver, begun) = (self.clone(), Instant::now());
        let task = tokio::spawn(async move {
            let found = lookup.await?;
            let expiry = Instant::now() + begun.elapsed();
            resolver.unexpired().insert(addr, (found.clone(), expiry));
            Ok::<_, io::Error>(found)
        });
        task.await.map_err(io::Error::other)?
    }

    fn unexpired(&self) -> MutexGuard<'_, RecentLookups> {
        let mut recent = self.0.lock().expect("the mutex is not poisoned");
        recent.retain(|_, (_, expiry)| *expiry > Instant::now());
        recent
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::time::{sleep, timeout};

    use super::*;

    impl PeerResolver {
        /// Stores the result of a slow lookup.
        pub(crate) fn remember(&self, addr: &str, found: Vec<SocketAddr>) {
            let expiry = Instant::now() + Duration::from_secs(3600);
            self.unexpired().insert(addr.to_owned(), (found, expiry));
        }
    }

    /// Makes an attempt of one second, whose lookup yields `port` after `delay_s`.
    async fn attempt(resolver: &PeerResolver, delay_s: u64, port: u16) -> Option<u16> {
        let lookup = async move {
            sleep(Duration::from_secs(delay_s)).await;
            Ok::<_, io::Error>(vec![SocketAddr::from(([127, 0, 0, 1], port))])
        };
        let resolving = resolver.resolve_with("peer:1".to_owned(), lookup);
        let found = timeout(Duration::from_secs(1), resolving).await.ok()?;
        Some(found.unwrap()[0].port())
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_lookup_serves_later_attempts_and_then_expires() {
        let resolver = PeerResolver::default();
        assert_eq!(attempt(&resolver, 5, 1).await, None);
        sleep(Duration::from_secs(5)).await;
        assert_eq!(attempt(&resolver, 5, 2).await, Some(1));
        sleep(Duration::from_secs(5)).await;
        assert_eq!(attempt(&resolver, 0, 3).await, Some(3));
    }
}
