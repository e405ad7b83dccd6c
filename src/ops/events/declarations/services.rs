//! Declares the events about the load balancer's services, their servers and their health checks.

events! {
    services:

    /// A list adds, removes, drains or undrains addresses of services.
    ServicesChanged = 72 { version: ListVersion, changes: String } => {
        reporter: Cluster,
        nature: Once,
        occasion: version.index,
        severity: Info,
        subject: Subject::Itself,
        facts: [version],
        message: ("list {version} changes the services: {changes}"),
        hint: "no action needed",
    }

    /// The list does not follow `[services]` of the controllers: a service would lose its last address, or the feature
    /// level is below 7. Or it follows no change, because most routers hold a newer list. Ends when it does.
    ServicesHeldBack = 59 { message: String, hint: &'static str } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [],
        message: ("the configured services are not published: {message}"),
        hint: hint,
    }

    /// The list lacks a service without retiring it, so the router keeps its last addresses. Ends when a controller has
    /// the service, or it is retired.
    ServicesKept = 60 { services: String } => {
        reporter: Router,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [services],
        message: (
            "the cluster no longer lists these services, so the router keeps using their last servers: {services}"
        ),
        hint: "define them again with `pilothouse cluster services set`, or end them with `cluster services retire`",
    }

    /// No server is fit for a new client: each is drained, fails its check, or accepts no connections. If the service
    /// has a primary, only the primary counts. If the check itself is broken, clients may still be served. Ends when a
    /// server is fit again.
    ServiceDown = 67 { service: String, reason: String } => {
        reporter: Overview,
        nature: Measured,
        severity: Error,
        subject: Subject::Service(service.clone()),
        facts: [service],
        message: ("the service {service} has {reason}"),
        hint: "start or repair that server, or check its network and its health check; `pilothouse cluster services` \
               shows each server",
    }

    /// A server that is not drained fails its check, is mute, or is down for a tenth of the routers that have tried it,
    /// and `service_down` does not already cover it. Ends when it works, or is taken out of service.
    AddressFailing = 68 { service: String, address: String, reason: String } => {
        reporter: Overview,
        nature: Measured,
        severity: Warning,
        subject: Subject::Service(format!("{service} at {address}")),
        facts: [service, address],
        message: ("server {address} of the service {service} does not work: {reason}"),
        hint: "start or repair that server, check the network to it, or drain it",
    }

    /// A server has failed its check and recovered three times, with less than a minute in between. Ends a minute after
    /// its last recovery.
    AddressFlapping = 85 { service: String, address: String } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Service(format!("{service} at {address}")),
        facts: [service, address],
        message: ("server {address} of the service {service} keeps failing its health check and recovering"),
        hint: "repair or drain the server; if it is only slow, raise timeout_s of its check",
    }

    /// A controller has failed to resolve the host name of a server for 10 s. Ends when the name resolves, or the
    /// server is taken out of service.
    ServerUnresolved = 86 { address: String, controller: ControllerId, reason: String } => {
        reporter: Cluster,
        nature: Measured,
        severity: Warning,
        subject: Subject::Address(address.clone()),
        facts: [address],
        message: ("controller {controller} cannot resolve the name of the server {address}: {reason}"),
        hint: "repair the name or the nameserver, or remove the server: its last IP address may lead elsewhere by now",
    }

    /// A service is not down, but all its healthy servers are unreachable or mute for some routers. Ends when each of
    /// those routers can use a server.
    RoutersCutOff = 84 { service: String, routers: String } => {
        reporter: Overview,
        nature: Measured,
        severity: Warning,
        subject: Subject::Service(service.clone()),
        facts: [service, routers],
        message: (
            "{routers} cannot use the service {service}, whose servers cannot be reached from there, or do not answer"
        ),
        hint: "look for a firewall between the router and the servers, or for a frozen server; `pilothouse routers \
               show ID --live` shows what the router sees",
    }

    /// A forwarder has refused a client because it has reached `connections_max`, or has run out of file descriptors or
    /// source ports. Ends after 30 s without a refusal.
    ClientsRefused = 65 {
        at: String,
        /// What the forwarder lacks: `places`, `descriptors` or `ports`.
        reason: &'static str,
        hint: &'static str,
    } => {
        reporter: Router,
        nature: Measured,
        severity: Error,
        subject: Subject::Address(at.clone()),
        facts: [at, reason],
        message: ("the forwarder on {at} refuses clients for lack of {reason}"),
        hint: hint,
    }

    /// The controllers have different `[checks]`. Ends when they agree.
    ChecksDiffer = 71 { services: String } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [services],
        message: ("the controllers have different health checks for {services}"),
        hint: "give all controllers the same [checks]; until then, the majority of their results decides",
    }

    /// A controller cannot run a health check, or has been outvoted for some seconds. Ends when it agrees.
    CheckDisagrees = 78 { controller: ControllerId, reason: String } => {
        reporter: Cluster,
        nature: Measured,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller],
        message: ("controller {controller} has a problem with a health check: {reason}"),
        hint: "no client is affected while the other controllers agree; fix this controller's check, or its network",
    }

    /// A check belongs to no service, ignores the server's address, or has a secret in its URL. Ends when that is
    /// corrected.
    CheckIneffective = 79 { service: String, reason: String } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Service(service.clone()),
        facts: [service],
        message: ("the health check of {service} does not work as meant: {reason}"),
        hint: "correct it with `pilothouse cluster services set`, or in [checks] or --check of each controller",
    }
}
