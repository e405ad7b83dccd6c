//! What this controller reports about itself: its readiness, and the response to the admin call `Inspect`. It needs no
//! leader. It also passes an operator's request for a diagnosis on to a router with a session here.

use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;

use super::addresses::AddressCheck;
use super::status_line;
use crate::cluster::context::ControllerContext;
use crate::cluster::maintenance::membership;
use crate::cluster::serving::Stage;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::{ControllerId, RouterId};
use pilothouse_domain::membership::Member;
use pilothouse_ops::Check;
use pilothouse_ops::events::Event;
use pilothouse_ops::join_all;
use pilothouse_ops::logging::{log_filter, log_queue};
use pilothouse_proto::admin::{Certificate, InspectRequest, Inspection, Probe};
use pilothouse_proto::router::Diagnosis;
use pilothouse_raft::RaftRole;
use pilothouse_rpc::errors::AdminError;
use pilothouse_tls::{Security, expect_controller};

/// Longest wait for an address of another member, or for a router.
const RESPONDS_WITHIN: Duration = Duration::from_secs(3);
const STORAGE_RETURNED: &str = "its data was moved away, and is back; restart it";
const STORAGE_LOST: &str =
    "its data was deleted or replaced; before any restart, run `pilothouse snapshot save --stale FILE`";

#[derive(Clone)]
pub(crate) struct Inspector {
    context: ControllerContext,
    pub(crate) addresses: AddressCheck,
    security: Security,
    pub(crate) registry: Arc<Registry>,
    /// Held while addresses are probed, so that operators with the read-only role `viewer` cannot use up the
    /// connections that other members allow this controller.
    probing: Arc<tokio::sync::Mutex<()>>,
}

impl Inspector {
    pub(crate) fn new(context: ControllerContext, security: Security, registry: Registry) -> Self {
        let addresses = AddressCheck::new(context.serving.clone(), security.clone());
        Self {
            context,
            addresses,
            security,
            registry: registry.into(),
            probing: Arc::default(),
        }
    }

    pub(crate) async fn inspect(&self, request: InspectRequest) -> Inspection {
        let me = self.context.serving.node().me();
        let raft = self.context.serving.node().status();
        let credentials = self.security.store().map(|store| store.current());
        let certificates = credentials.iter().flat_map(|credentials| credentials.validities());
        let mut inspection = Inspection {
            id: me.id.map_or(0, ControllerId::get),
            name: self.context.config.name.to_string(),
            software_version: env!("CARGO_PKG_VERSION").to_owned(),
            summary: status_line::line(&self.context.serving, &self.context.publisher),
            cluster: me.cluster.map(|(cluster, _)| cluster.to_string()).unwrap_or_default(),
            leader: self.context.serving.leader().leader.map_or(0, ControllerId::get),
            term: raft.term,
            applied_index: raft.applied.map_or(0, |applied| applied.index),
            list: self
                .context
                .publisher
                .newest()
                .map(|newest| newest.held().list.version().to_string())
                .unwrap_or_default(),
            readiness: checks(self)
                .iter()
                .map(|check| probe(check.name.to_owned(), (check.run)()))
                .collect(),
            conditions: self.context.serving.conditions(),
            certificates: certificates
                .map(|(name, validity)| Certificate {
                    name: (*name).to_owned(),
                    not_after_s: validity.not_after,
                })
                .collect(),
            sends_alerts: !self.context.config.alerts.is_empty(),
            copies_backups: self
                .context
                .config
                .backup
                .iter()
                .any(|backup| backup.after_save.is_some()),
            clock_s: pilothouse_tls::files::store::unix_now(),
            // The anchors are the CA certificates that this host trusts. This is the number of their signed statement,
            // or 0 without one.
            anchors: credentials.as_ref().map_or(0, |own| own.anchors_number()),
            trusted: credentials
                .as_ref()
                .map(|own| own.trusted().to_vec())
                .unwrap_or_default(),
            // A list has a bridge after the cluster has shrunk to one voter. The bridge is the earlier lists that
            // routers may need before they accept that voter's list.
            has_shrunk: self
                .context
                .publisher
                .newest()
                .is_some_and(|newest| !newest.bridge().is_empty()),
            log_filter: log_filter::current().unwrap_or_default(),
            ..Inspection::default()
        };
        if request.probe {
            inspection.addresses = self.probe_members().await;
        }
        if request.details {
            // Writing to a string cannot fail.
            let _ = prometheus_text::encode(&mut inspection.metrics, &self.registry);
            inspection.log = log_queue::tail();
            inspection.configuration = self.context.config.without_secrets();
        }
        inspection
    }

    async fn probe_members(&self) -> Vec<Probe> {
        let _turn = self.probing.lock().await;
        let node = self.context.serving.node();
        let members = node.read(membership);
        let others = members.members().filter(|member| Some(member.id) != node.me().id);
        join_all(others.map(|member| self.probe_member(member))).await.concat()
    }

    /// Leaves out the failure of a further address that the member is not configured with, as during a renumbering. The
    /// member reports such an address itself.
    async fn probe_member(&self, member: &Member) -> Vec<Probe> {
        let mut probes = Vec::new();
        for (port, addresses) in [
            ("peer", &member.peer),
            ("router", &member.router),
            ("admin", &member.admin),
        ] {
            let has_others = addresses.len() > 1;
            for at in addresses {
                probes.push(async move { (at, has_others, self.probe_address(member.id, port, at).await) });
            }
        }
        let (probes, configured) = tokio::join!(join_all(probes), self.configured_record(member));
        let is_unused = |at: &Endpoint| {
            let own = configured.as_ref();
            own.is_some_and(|own| own.endpoints().all(|own| own.place() != at.place()))
        };
        probes
            .into_iter()
            .filter(|(at, has_others, probe)| probe.failure.is_empty() || !(*has_others && is_unused(at)))
            .map(|(_, _, probe)| probe)
            .collect()
    }

    /// The member with the addresses of its configuration; `None` if it does not respond.
    async fn configured_record(&self, member: &Member) -> Option<Member> {
        let node = self.context.serving.node();
        let questions = member.peer.iter().map(|at| node.identify(at, Some(member.id)));
        let answers = join_all(questions.map(|question| tokio::time::timeout(RESPONDS_WITHIN, question))).await;
        let mut records = answers.into_iter().flatten().flatten();
        let record = records.find(|record| record.incarnation == member.incarnation)?;
        Some(record.member(member.id))
    }

    async fn probe_address(&self, id: ControllerId, port: &str, at: &Endpoint) -> Probe {
        let dialing = self
            .security
            .dial_expecting(at, RESPONDS_WITHIN, expect_controller(Some(id)));
        let outcome = match tokio::time::timeout(RESPONDS_WITHIN, dialing).await {
            Ok(dialed) => dialed.map(drop).map_err(|why| why.to_string()),
            Err(_) => Err("no response in time".to_owned()),
        };
        Probe {
            controller: id.get(),
            ..probe(format!("{port} port of controller {id} at {at}"), outcome)
        }
    }

    /// Asks a router, over its session here, which addresses of controllers it knows, and how its attempts at them
    /// went.
    pub(crate) async fn diagnose(&self, router: &RouterId) -> Result<Diagnosis, AdminError> {
        let failed = |reason: &str| AdminError::NotAsked {
            whom: format!("router {router}"),
            reason: reason.into(),
        };
        let session = self
            .context
            .publisher
            .session_of(router)
            .ok_or_else(|| failed("its session has ended"))?;
        let diagnosis = tokio::time::timeout(RESPONDS_WITHIN, session.diagnose()).await;
        diagnosis.map_err(|_| failed("it does not respond, or its version does not know the request"))
    }
}

/// An outcome as a message. An empty `failure` means success, and the controller 0 means that no member's address was
/// probed.
fn probe(name: String, outcome: Result<(), String>) -> Probe {
    Probe {
        name,
        failure: outcome.err().unwrap_or_default(),
        controller: 0,
    }
}

fn check_storage(controller: &Inspector) -> Result<(), String> {
    let node = controller.context.serving.node();
    let has_stopped = node.status().role == RaftRole::Stopped;
    if node.have_files_returned() {
        Err(STORAGE_RETURNED.into())
    } else if node.lost_file().is_some() {
        Err(STORAGE_LOST.into())
    } else if has_stopped {
        Err("Raft has stopped; see the log".into())
    } else {
        Ok(())
    }
}

fn check_leader(controller: &Inspector) -> Result<(), String> {
    let view = controller.context.serving.leader();
    if view.leader.is_some() {
        return Ok(());
    }
    match view.contact_age {
        Some(age) => Err(format!("no contact to a leader for {} s", age.as_secs())),
        None => Err("no contact to a leader since the start".into()),
    }
}

fn check_membership(controller: &Inspector) -> Result<(), String> {
    let node = controller.context.serving.node();
    if controller.context.serving.is_removed() {
        return Err("this controller was removed from its cluster".into());
    }
    match node.founding_obstacle() {
        Some(obstacle) => Err(format!(
            "this controller belongs to no cluster yet: {obstacle} (hint: {})",
            obstacle.hint()
        )),
        None if node.me().is_blank() => Err("this controller belongs to no cluster yet".into()),
        None => Ok(()),
    }
}

/// The checks of `/readyz`.
pub(crate) fn checks(controller: &Inspector) -> Vec<Check> {
    let check = |name, run: fn(&Inspector) -> Result<(), String>| {
        let controller = controller.clone();
        Check::new(name, move || run(&controller))
    };
    vec![
        check("storage", check_storage),
        check("member", check_membership),
        check("leader", check_leader),
        check("caught-up", |controller| {
            if controller.context.serving.stage() > Stage::CatchingUp {
                Ok(())
            } else {
                Err("has not caught up with the cluster since the start".into())
            }
        }),
        check("history", |controller| {
            match controller.context.serving.node().conflicting_leader() {
                None => Ok(()),
                Some(leader) => Err(format!(
                    "leader {leader} contradicts what is committed here; see `pilothouse events`"
                )),
            }
        }),
        check("list", |controller| {
            controller
                .context
                .publisher
                .newest()
                .map(|_| ())
                .ok_or_else(|| "no list is known yet".into())
        }),
        check("addresses", |controller| match controller.addresses.finding() {
            Some(moved @ Event::AddressDiffers { .. }) => Err(moved.to_string()),
            _ => Ok(()),
        }),
        check("maintenance", |controller| {
            if controller.context.serving.is_drained() {
                return Err("this controller is drained; `pilothouse cluster undrain` ends that".into());
            }
            Ok(())
        }),
        check("draining", |controller| {
            if controller.context.serving.stage() == Stage::Stopping {
                return Err("this controller is stopping".into());
            }
            Ok(())
        }),
    ]
}
