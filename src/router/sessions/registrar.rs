//! Registers the router with the cluster, which stores the router's id, version and labels. A new session registers
//! through its controller, but only one attempt runs at a time.
//!
//! Terms: boot id in `domain/replicated/state/router_record.rs`.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tonic::Status;
use tonic::transport::Channel;

use super::{Context, TEXT_CHARS_MAX};
use crate::list_store::RegistrationId;
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::BootId;
use pilothouse_domain::negotiation::ProtocolRange;
use pilothouse_domain::retry;
use pilothouse_domain::text::excerpt;
use pilothouse_proto::router::RegisterRequest;
use pilothouse_proto::router::router_control_client::RouterControlClient;
use pilothouse_rpc::status::{hint_of, reason_of, retry_after_of};

/// The reason code of controllers for a registration that looks delayed.
const STALE: &str = "stale_registration";

/// The router's registration: its description, and the boot id and sequence number that order its registrations.
pub struct Registrar {
    /// All fields but boot id and sequence number.
    description: RegisterRequest,
    current: Mutex<RegistrationId>,
    /// A session holds this lock during its attempt.
    turn: tokio::sync::Mutex<()>,
    /// The source of random numbers for boot ids.
    draw: Arc<dyn Fn() -> u32 + Send + Sync>,
}

impl Registrar {
    /// For a new start of the router: draws a new boot id and continues the sequence of the last start.
    pub fn new(
        description: RegisterRequest,
        last: Option<RegistrationId>,
        draw: Arc<dyn Fn() -> u32 + Send + Sync>,
    ) -> Self {
        let sequence = last.map_or(0, |last| last.sequence).saturating_add(1);
        let current = Mutex::new(RegistrationId {
            boot: draw_boot_id(&*draw),
            sequence,
        });
        Self {
            description,
            current,
            turn: tokio::sync::Mutex::new(()),
            draw,
        }
    }

    /// The current boot id and sequence number.
    pub fn current(&self) -> RegistrationId {
        *self.current.lock()
    }

    /// Draws another boot id. Controllers refuse the last few boot ids of a router as outdated. If a delayed
    /// registration of an earlier start arrives after that of this start, they consider this start outdated; a new boot
    /// id corrects that.
    fn start_over(&self) -> RegistrationId {
        let fresh = RegistrationId {
            boot: draw_boot_id(&*self.draw),
            sequence: 1,
        };
        *self.current.lock() = fresh;
        fresh
    }

    fn request(&self) -> RegisterRequest {
        let RegistrationId { boot, sequence } = self.current();
        RegisterRequest {
            boot_id: boot.to_bytes().to_vec(),
            sequence,
            ..self.description.clone()
        }
    }
}

/// The router's description, without boot id and sequence number.
pub fn description(config: &crate::config::RouterConfig) -> RegisterRequest {
    RegisterRequest {
        router_id: config.id.to_string(),
        software_version: crate::SOFTWARE_VERSION.to_owned(),
        protocol_min: ProtocolRange::SUPPORTED.min().get(),
        protocol_max: ProtocolRange::SUPPORTED.max().get(),
        labels: config.labels.clone(),
        ..RegisterRequest::default()
    }
}

/// Registers through this controller. Retries with backoff and returns only on success.
pub(super) async fn register(context: Arc<Context>, mut client: RouterControlClient<Channel>, endpoint: Endpoint) {
    let registrar = &context.registrar;
    for attempt in 0.. {
        let requested_pause = {
            let _turn = registrar.turn.lock().await;
            match attempt_registration(&context, &mut client, &endpoint).await {
                Ok(()) => {
                    context.telemetry.update(|status| status.registered = true);
                    return;
                }
                Err(status) => handle_failure(&context, &status).await,
            }
        };
        let backoff = retry::delay(context.timing.register_again, attempt, (context.random)());
        tokio::time::sleep(requested_pause.max(backoff)).await;
    }
}

async fn attempt_registration(
    context: &Context,
    client: &mut RouterControlClient<Channel>,
    endpoint: &Endpoint,
) -> Result<(), Status> {
    let request = client.register(context.registrar.request());
    let outcome = match tokio::time::timeout(context.timing.register, request).await {
        Ok(answer) => answer.map(drop),
        Err(_late) => Err(Status::deadline_exceeded("no response in time")),
    };
    let _span = tracing::debug_span!("registration", %endpoint).entered();
    match &outcome {
        Ok(()) => tracing::debug!("registered"),
        Err(status) => tracing::debug!(reason = excerpt(status.message(), TEXT_CHARS_MAX), "not registered"),
    }
    outcome
}

/// Prepares the next attempt, and returns the pause that the controller has asked for.
async fn handle_failure(context: &Context, status: &Status) -> Duration {
    if reason_of(status) != Some(STALE) {
        log_failure(context, status);
        return retry_after_of(status)
            .unwrap_or_default()
            .min(context.timing.retry_after_max);
    }
    if let Some(count) = context.log_throttle.allow(STALE) {
        tracing::warn!(
            count,
            "the cluster considers this registration outdated; retrying with a new boot id"
        );
    }
    // The keeper, which owns the data directory, saves the new boot id and sequence number.
    context.keeper.registered(context.registrar.start_over()).await;
    Duration::ZERO
}

fn log_failure(context: &Context, status: &Status) {
    let Some(count) = context.log_throttle.allow("registration_failed") else {
        return;
    };
    let reason = excerpt(reason_of(status).unwrap_or("-"), TEXT_CHARS_MAX);
    let hint = excerpt(hint_of(status).unwrap_or("-"), TEXT_CHARS_MAX);
    let error = excerpt(status.message(), TEXT_CHARS_MAX);
    tracing::warn!(
        count,
        reason,
        hint,
        error,
        "registration failed; sessions do not depend on it; will retry"
    );
}

fn draw_boot_id(draw: &(dyn Fn() -> u32 + Send + Sync)) -> BootId {
    let bits = (0..4).fold(0_u128, |bits, _| bits << 32 | u128::from(draw()));
    // An id of all zeros stands for a missing one.
    BootId::from_u128(bits.max(1))
}
