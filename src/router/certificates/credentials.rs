//! Loads the router's certificate at the start. While it is unusable the router reaches no controller, serves the saved
//! list and reads the files again until they are repaired.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::keeper::Verifier;
use crate::sessions::{ConnectError, Connected, Connector, TcpConnector};
use pilothouse_domain::endpoint::Endpoint;
use pilothouse_domain::ids::RouterId;
use pilothouse_domain::principal::Role;
use pilothouse_domain::retry::{self, Backoff};
use pilothouse_ops::events::{Event, Events, Kind, Subject};
use pilothouse_tls::files::store::SETTLE_WITHIN;
use pilothouse_tls::{Security, TlsConfig};

/// Delay between two attempts to read the files. Short at first, because the files may just be being replaced.
const READ_AGAIN: Backoff = Backoff {
    base: Duration::from_millis(200),
    cap: Duration::from_secs(5),
};

/// TLS settings and connector for connections to controllers.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) security: Security,
    connector: Arc<dyn Connector>,
}

impl Credentials {
    fn new(security: Security) -> Self {
        Self {
            security: security.clone(),
            connector: Arc::new(TcpConnector(security)),
        }
    }
}

/// Credentials that may not be loaded yet. Clones wait for the same ones.
#[derive(Clone)]
pub(crate) struct PendingCredentials(watch::Receiver<Option<Credentials>>);

impl PendingCredentials {
    /// Waits for the credentials. Never returns if the loader ended without any.
    pub(crate) async fn get(&mut self) -> Credentials {
        let credentials = self
            .0
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|credentials| credentials.clone());
        match credentials {
            Some(credentials) => credentials,
            None => std::future::pending().await,
        }
    }

    /// Verifies the signatures of lists against the certificate authorities that are trusted at that moment.
    pub(crate) fn verifier(&self) -> Verifier {
        let credentials = self.0.clone();
        Verifier::by(move || credentials.borrow().as_ref()?.security.store().cloned())
    }
}

impl Connector for PendingCredentials {
    fn connect(&self, endpoint: Endpoint, within: Duration) -> BoxFuture<'static, Result<Connected, ConnectError>> {
        let mut awaited = self.clone();
        Box::pin(async move {
            match tokio::time::timeout(within, awaited.get()).await {
                Ok(credentials) => credentials.connector.connect(endpoint, within).await,
                Err(_) => Err(ConnectError {
                    reason: "this router has no usable certificate".to_owned(),
                }),
            }
        })
    }
}

/// Loads the router's credentials, with retries.
pub(crate) struct Loader {
    tls: TlsConfig,
    router: RouterId,
    events: Events,
    random: Arc<dyn Fn() -> u32 + Send + Sync>,
    loaded: watch::Sender<Option<Credentials>>,
}

impl Loader {
    pub(crate) fn new(
        tls: TlsConfig,
        router: RouterId,
        events: Events,
        random: Arc<dyn Fn() -> u32 + Send + Sync>,
    ) -> (Arc<Self>, PendingCredentials) {
        // Plain text needs no files.
        let plain = match tls {
            TlsConfig::Insecure { .. } => tls.open().ok(),
            _ => None,
        };
        let (loaded, pending) = watch::channel(plain.map(Credentials::new));
        let loader = Arc::new(Self {
            tls,
            router,
            events,
            random,
            loaded,
        });
        (loader, PendingCredentials(pending))
    }

    /// Returns once the credentials are loaded.
    pub(crate) async fn run(self: Arc<Self>) {
        let began = Instant::now();
        for attempt in 0.. {
            // The credentials are there after a successful attempt, and from the beginning over plain text.
            if self.loaded.borrow().is_some() {
                return;
            }
            let tls = self.tls.clone();
            let opened = tokio::task::spawn_blocking(move || tls.open()).await;
            let opened = opened.unwrap_or_else(|panicked| std::panic::resume_unwind(panicked.into_panic()));
            match opened
                .map_err(|why| why.to_string())
                .and_then(|security| require_own_certificate(security, &self.router))
            {
                Ok(security) => {
                    self.events.resolve(Kind::CertificateUnusable, &Subject::Itself);
                    self.loaded.send_replace(Some(Credentials::new(security)));
                }
                // The certificate and its key are replaced one after the other, so only a lasting failure is reported.
                Err(why) if began.elapsed() >= SETTLE_WITHIN => {
                    let message =
                        format!("{why}; until then no controller can be reached; the saved list stays in use");
                    self.events.raise(Event::CertificateUnusable { message });
                }
                Err(why) => tracing::debug!(why, "cannot use the certificate yet"),
            }
            tokio::time::sleep(retry::delay(READ_AGAIN, attempt, (self.random)())).await;
        }
    }
}

/// Rejects a certificate that is not that of the router `id`. Plain text has no certificate, and passes.
fn require_own_certificate(security: Security, id: &RouterId) -> Result<Security, String> {
    let certified = security
        .store()
        .map(|store| store.current().leaf().principal.role.clone());
    match certified {
        Some(role) if role != Role::Router(id.clone()) => Err(format!(
            "the certificate is for {role}, but this is router {id} (id): use the certificate for this id"
        )),
        _ => Ok(security),
    }
}
