//! Executes changes and lease commands. `ringwood_core::catalog::request` has the rules.

use ringwood_core::catalog::call::{Accepted, CallError, Local};
use ringwood_core::catalog::request::{Guard, Intent, Prepared, verdict};
use ringwood_core::catalog::{Change, Outcome, Plan, Refusal};
use ringwood_core::id::Nanos;
use ringwood_core::lease::{Answer, Command};
use ringwood_core::topology::Level;
use tokio::sync::MutexGuard;
use tokio::time::timeout;

use super::{Control, TIMEOUT};
use crate::clock;
use crate::security::audit::{Actor, CHANGE_SIZE_MAX, Kind};

/// How often a change is planned again because another one came first.
const REPLAN_COUNT_MAX: usize = 16;

/// Who asks for a write.
pub(super) struct Author<'a> {
    /// For the history.
    pub(super) name: Option<String>,
    /// For the audit trail.
    pub(super) actor: Option<&'a Actor>,
    /// Checks the author's rights in the catalog as it is now.
    pub(super) authorise: &'a dyn Fn() -> Result<(), Refusal>,
}

impl Control {
    async fn write(
        &self,
        author: &Author<'_>,
        id: u64,
        guard: Guard,
        intent: Intent<'_>,
    ) -> Result<(Plan, Outcome), CallError> {
        // Nothing may wait between the check of the deadline and the proposal.
        self.writable().await?;
        self.within(self.client()).await?;
        for attempt in 0..REPLAN_COUNT_MAX {
            let prepared = self.catalog().prepare(clock::now(), id, guard, intent);
            let result = match prepared {
                Ok(Prepared::Decided(outcome)) => Ok((Plan::default(), outcome)),
                Ok(Prepared::Propose(plan, action)) => {
                    (author.authorise)()?;
                    let result = self.commit(author.name.clone(), id, *action).await.map(verdict);
                    if let (Some(actor), Intent::Change(change, ..)) = (author.actor, intent)
                        && matches!(result, Ok(Some(Ok(_))) | Err(CallError::Unknown))
                    {
                        self.audit(actor, change, &plan, result.is_ok());
                    }
                    match result {
                        Ok(None) => continue,
                        Ok(Some(result)) => result.map(|outcome| (plan, outcome)),
                        Err(error) => Err(error),
                    }
                }
                Err(error) => Err(error),
            };
            // The earlier result may have been that of another copy, while this one is still on its way.
            let is_in_doubt = attempt > 0 && matches!(result, Err(CallError::Unavailable(_)));
            return if is_in_doubt { Err(CallError::Unknown) } else { result };
        }
        Err(CallError::Unknown)
    }

    /// A plan's summary lists only the first few rights, so this names each. They share events, whose rate is limited.
    fn audit(&self, actor: &Actor, change: &Change, plan: &Plan, is_certain: bool) {
        let mut parts = match change {
            // The entry was a refusal.
            _ if plan.summary.is_empty() => return,
            Change::Access(changes) => changes.iter().map(ToString::to_string).collect(),
            Change::Grant { user, grants } => {
                grants.iter().map(|it| format!("grant {user} {it}")).collect()
            }
            Change::Revoke { user, grants } => {
                grants.iter().map(|it| format!("revoke from {user} {it}")).collect()
            }
            Change::AlterLogs(_, options) | Change::AlterTopic(_, options, _) => {
                vec![format!("{} {}", plan.summary, serde_json::json!(options))]
            }
            _ => vec![plan.summary.clone()],
        };
        if let Change::AlterTopic(.., settings) = change {
            parts.extend(settings.iter().map(|(name, value)| {
                format!("{name}={}", value.as_deref().unwrap_or("(default)"))
            }));
        }
        let doubt = if is_certain { "" } else { "outcome unknown: " };
        let mut parts = parts.iter().peekable();
        while let Some(first) = parts.next() {
            let mut what = format!("{doubt}{first}");
            while let Some(next) = parts.next_if(|it| what.len() + 2 + it.len() <= CHANGE_SIZE_MAX)
            {
                what.extend(["; ", next]);
            }
            self.setup.security.audit(Kind::Change, actor, what);
        }
    }

    pub(super) async fn change(
        &self,
        author: &Author<'_>,
        id: u64,
        guard: Guard,
        change: &Change,
        if_version: Option<u64>,
    ) -> Result<Accepted, CallError> {
        self.writable().await?;
        self.catch_up().await?;
        if *change == Change::Upgrade {
            return self.upgrade(author, id, guard).await;
        }
        Box::pin(self.check_archive(change, false)).await?;
        let health = self.health(Some(change)).await;
        let _planning = self.await_turn(guard).await?;
        let intent = Intent::Change(change, &health, if_version);
        let (plan, outcome) = self.write(author, id, guard, intent).await?;
        let operation = match outcome {
            Outcome::Operation(id) => Some(id),
            _ => None,
        };
        Ok(Accepted::new(plan, operation, self.revision()))
    }

    /// Waits behind the other changes while they advance, and while the caller can still get a definite answer.
    async fn await_turn(&self, guard: Guard) -> Result<MutexGuard<'_, ()>, CallError> {
        let mut turn = std::pin::pin!(self.planning.lock());
        loop {
            let revision = self.revision();
            if let Ok(turn) = timeout(TIMEOUT, &mut turn).await {
                return Ok(turn);
            }
            let answered_by = clock::now().after(Nanos(2 * TIMEOUT.as_nanos() as u64));
            if self.revision() == revision || guard.check_deadline(answered_by).is_err() {
                let cause = "the node is busy with other changes";
                return Err(CallError::Unavailable(cause.into()));
            }
        }
    }

    pub(super) async fn lease(
        &self,
        author: &Author<'_>,
        id: u64,
        guard: Guard,
        command: &Command,
    ) -> Result<(Answer, u64), CallError> {
        match self.write(author, id, guard, Intent::Lease(command)).await? {
            (_, Outcome::Lease(answer)) => Ok((answer, self.catalog().offset())),
            _ => Err(CallError::Unknown),
        }
    }

    pub(super) async fn plan(&self, change: &Change) -> Result<Plan, Refusal> {
        let mut health = self.health(Some(change)).await;
        let asks_no_node = matches!(
            change,
            Change::CreateLogs(..)
                | Change::CreateTopic(..)
                | Change::CreateAssigned(..)
                | Change::DeleteLogs(_)
        );
        if asks_no_node || change.is_about_access() {
            self.probe(&mut health).await;
        }
        if *change == Change::Upgrade && self.catalog().topology().level < Level::LATEST {
            health.down.extend(self.below_latest(Local::LatestLevel).await);
        }
        Ok(self.catalog().plan(change, &health)?.0)
    }
}
