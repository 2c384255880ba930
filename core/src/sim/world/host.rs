//! Passes events to a shard, and serves its requests. Each kind is run, or skipped by name with the reason.

use super::World;
use super::network::Party;
use super::turn::Crashed;
use crate::shard::{Event, Request};

impl World<'_> {
    pub(super) fn tell(&mut self, node: Party, event: Event<'_>) -> Result<(), Crashed> {
        self.checked(node, |now, it| {
            it.shard.step_event(now, event, &mut it.effects)
        })
    }

    pub(super) fn serve_requests(&mut self, node: Party) -> Result<(), Crashed> {
        while let Some(request) = self.process(node).shard.take_request() {
            match request {
                Request::Report(report) => self.process(node).reports.unsent.push(report),
                // Only the node's control thread uses these.
                Request::Clocks(_) | Request::Leadership(..) => {}
                Request::Expand(..)
                | Request::ColdRead(_)
                | Request::Imported(_)
                | Request::Redial(..)
                | Request::Refused(..)
                | Request::Exclude(_) => unreachable!("nothing here causes {request:?}"),
            }
        }
        Ok(())
    }
}
