//! Probes of the operator's requests that move no data.

use caucus_accounts::Change;
use caucus_api::holds::{HoldCommand, NewHold};
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    Abort, Explain, Forecast, ListPlans, OperationResult, Plan, ReserveStop, TimesQuery, Upgrade,
};
use caucus_ring::Revision;
use caucus_router::Readiness;
use tokio::time::{Duration, sleep};

use super::prober::{POLL_INTERVAL, ProbeScript, Prober, describe, probe, require};

/// This script runs alone, because it would discard the revisions that other probes read.
pub(super) const COMPACTION: ProbeScript = |client| Box::pin(compaction(client));

pub(super) const SCRIPTS: &[ProbeScript] = &[
    |client| Box::pin(status(client)),
    |client| Box::pin(holds(client)),
    |client| Box::pin(catalog(client)),
    |client| Box::pin(accounts(client)),
    |client| Box::pin(revisions(client)),
];

pub(super) async fn operate(
    client: &Prober,
    operation: Operation,
) -> Result<OperationResult, String> {
    let result = client.router.operate(operation, client.deadline()).await;
    let result = result.map_err(describe)?;
    require(result.refusal.is_empty(), &result.detail)?;
    Ok(result)
}

async fn compaction(client: Prober) -> Option<()> {
    let revision = client.write_unrelated_key().await?;
    probe!(client.compact(revision));
    probe!(client.change_holds(HoldCommand::Enable(true)))?;
    let floor = client.write_unrelated_key().await?;
    probe!(client.raise_floor(floor, false))?;
    client
        .request("history-removal", await_removal(&client, revision))
        .await
}

async fn await_removal(client: &Prober, revision: Revision) -> Result<(), caucus_router::Error> {
    loop {
        if let Err(error) = client
            .router
            .check_retained(revision, client.deadline())
            .await
        {
            return error.unless_compacted();
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn status(client: Prober) -> Option<()> {
    let router = &client.router;
    let readiness = async {
        let readiness = router.readiness(client.deadline()).await;
        require(readiness == Readiness::Ready, readiness)
    };
    client.request("Router::readiness", readiness).await;
    let readiness = async {
        let readiness = router.node_readiness(client.deadline()).await;
        require(readiness == Readiness::Ready, readiness)
    };
    client.request("Router::node_readiness", readiness).await;
    let health = async {
        let health = router.health(client.deadline()).await;
        require(health.unavailable.is_empty(), health)
    };
    client.request("Router::health", health).await;
    let report = async {
        router
            .placement_report(client.deadline())
            .await
            .ok_or("no response")
    };
    client.request("Router::placement_report", report).await;
    let load = async { router.load(client.deadline()).await.ok_or("no response") };
    client.request("Router::load", load).await;
    probe!(client.time_marks(TimesQuery::default())).map(drop)
}

async fn holds(client: Prober) -> Option<()> {
    let name = "fair".to_owned();
    let hold = NewHold {
        name: name.clone(),
        revision: probe!(client.granted())?.0,
        ttl_s: 3600,
    };
    probe!(client.change_holds(HoldCommand::Take(hold)))?;
    probe!(client.holds());
    probe!(client.change_holds(HoldCommand::Release(name))).map(drop)
}

async fn catalog(client: Prober) -> Option<()> {
    for (name, operation) in [
        ("Operate.forecast", Operation::Forecast(Forecast {})),
        ("Operate.explain", Operation::Explain(Explain {})),
        ("Operate.check_plan", Operation::CheckPlan(Plan::default())),
        ("Operate.list_plans", Operation::ListPlans(ListPlans {})),
        ("Operate.upgrade", Operation::Upgrade(Upgrade {})),
        ("Operate.abort", Operation::Abort(Abort {})),
        ("Operate.pause", Operation::Pause(false)),
    ] {
        client.request(name, operate(&client, operation)).await;
    }
    let stop = ReserveStop {
        node: 1,
        seconds: 60,
    };
    let reserve = operate(&client, Operation::ReserveStop(stop));
    let reserved = client.request("Operate.reserve_stop", reserve).await?;
    let release = operate(&client, Operation::ReleaseStop(reserved.change));
    client.request("Operate.release_stop", release).await?;
    Some(())
}

async fn accounts(client: Prober) -> Option<()> {
    let change = Change::AddRole("fair".to_owned());
    let request = client.accessor.change_accounts(change, client.deadline());
    client.request("Operate.change_accounts", request).await?;
    Some(())
}

async fn revisions(client: Prober) -> Option<()> {
    probe!(client.revision_at_age(Duration::from_secs(1)));
    let last = probe!(client.granted())?;
    probe!(client.skip_to(Revision(last.0 + 1000))).map(drop)
}
