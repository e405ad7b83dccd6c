//! Requests membership changes, as an operator does.
//!
//! A controller's *number* is the demo's own name for it, as in `controller-4`, and determines its ports and folder. It
//! need not be the id that the cluster assigns when the controller is added.

use std::time::Duration;

use anyhow::Context as _;

use super::layout::Entry;
use super::running::RunningDemo;
use pilothouse_proto::admin::ChangeRequest;
use pilothouse_proto::admin::change_request::Change;
use pilothouse_proto::admin::{AddMember, ChangeProgress};
use pilothouse_rpc::client::AdminClient;

/// Time for one change to complete.
const CHANGE_DEADLINE: Duration = Duration::from_secs(15);

impl RunningDemo {
    /// Makes a change and waits until it is complete. Returns the id of the changed member.
    pub(crate) async fn change(&mut self, change: Change) -> anyhow::Result<u64> {
        let asked = format!("{change:?}");
        // The tour strands a stopped router on purpose, to show that it finds its way back.
        let request = ChangeRequest {
            change: Some(change),
            wait: true,
            accept_stranded_routers: true,
            voters_min: 0,
        };
        let client = self.admin().await?;
        let done = tokio::time::timeout(CHANGE_DEADLINE, carry_out(client, request)).await;
        let done = done
            .with_context(|| format!("no result within {CHANGE_DEADLINE:?}"))
            .and_then(|done| done);
        Ok(done.with_context(|| format!("change {asked}"))?.member)
    }

    /// Starts a new controller and adds it as a learner. Returns its id.
    pub(crate) async fn add(&mut self, number: u16) -> anyhow::Result<u64> {
        self.start_controller(number, Entry::Joins)?;
        self.admit(number).await
    }

    /// Adds a new controller that is already started as a learner. Returns its id.
    pub(crate) async fn admit(&mut self, number: u16) -> anyhow::Result<u64> {
        self.answers(number).await?;
        let peer = self.layout.endpoint(self.layout.ports(number).peer).to_string();
        let id = self.change(Change::Add(AddMember { peer })).await?;
        // The controller is a member now, so the demo may send its admin requests there.
        self.asked.insert(number);
        Ok(id)
    }
}

async fn carry_out(client: &mut AdminClient, request: ChangeRequest) -> anyhow::Result<ChangeProgress> {
    let mut progress = client.change(request).await?;
    while let Some(message) = progress.next().await? {
        if message.done {
            return Ok(message);
        }
    }
    anyhow::bail!("the connection ended before the change was complete")
}
