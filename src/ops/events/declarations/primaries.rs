//! Declares the events about the primary of a service.

events! {
    primaries:

    /// The controllers have named another address as the primary of a service.
    PrimaryChanged = 77 { service: String, address: String, before: String, term: u64 } => {
        reporter: Cluster,
        nature: Once,
        occasion: *term,
        severity: Info,
        subject: Subject::Service(service.clone()),
        facts: [service, address, before],
        message: ("the service {service} has a new primary: {address}, after {before}"),
        hint: "no action needed after a planned switchover; otherwise look at the former primary",
    }

    /// More than one address of a service with `primary = true` passes its check. Ends when at most one does.
    SeveralPrimaries = 69 { service: String, addresses: String } => {
        reporter: Overview,
        nature: Lasting,
        severity: Error,
        subject: Subject::Service(service.clone()),
        facts: [service, addresses],
        message: ("the service {service} has several primaries: {addresses}"),
        hint: "routers send clients only to the primary that `pilothouse cluster services` marks: demote the other \
               servers in your application, or use a health check that only its primary passes",
    }

    /// A service has `primary = true`, and routers with outputs are too old to follow it. Ends when none is connected.
    PrimaryIgnored = 70 { routers: u64, examples: String } => {
        reporter: Cluster,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [routers, examples],
        message: (
            "{} too old to follow a primary, and may send writes to replicas",
            routers_that(routers, examples, "is", "are")
        ),
        hint: "upgrade the routers' software",
    }

    /// A service should send readers to a database's replicas, but no replica works, so the readers reach the primary.
    /// Ends when a replica works.
    NoReplica = 81 { service: String, address: String } => {
        reporter: Overview,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Service(service.clone()),
        facts: [service, address],
        message: ("the service {service} has no working replica: its clients reach the primary {address}"),
        hint: "repair or undrain a replica; `pilothouse cluster services` shows each server",
    }

    /// A backup server is the primary of its service. Ends when a regular server is the primary.
    BackupInUse = 91 { service: String, address: String } => {
        reporter: Overview,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Service(service.clone()),
        facts: [service, address],
        message: ("the clients of the service {service} use its backup {address}"),
        hint: "they stay there, unless the service has --failback: once a regular server is healthy, undrained, and has \
               the backup's writes, drain the backup with `pilothouse cluster services drain`, and undrain it again",
    }

    /// In a service with `--failback`, a regular server passes its check, and will take the clients from the backup
    /// within 30 s. Ends when it has done so, fails again, or is drained.
    PrimaryReturning = 92 { service: String, address: String } => {
        reporter: Overview,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Service(service.clone()),
        facts: [service, address],
        message: (
            "server {address} passes its check, so the clients of {service} move there from the backup within 30 s, \
             and their connections are reset"
        ),
        hint: "no action needed if that server has the backup's writes; otherwise drain it now with `pilothouse \
               cluster services drain`",
    }

    /// For 5 s, the router has known no primary of a service that its outputs use. Those clients reach no server. Ends
    /// when a controller names a primary.
    NoPrimary = 93 { services: String } => {
        reporter: Router,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [services],
        message: ("the router knows no primary of {services}, so those clients reach no server"),
        hint: "`pilothouse cluster services` shows whether a server passes its check; if one does, let the router \
               reach a controller whose list it accepts",
    }

    /// The router keeps a primary that its controllers have lost in a restore or a rollback, and too few routers have
    /// reported it to them. Ends when the controllers name that primary, or the router follows theirs.
    PrimaryForgotten = 94 { services: String } => {
        reporter: Router,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [services],
        message: ("the router keeps a primary of {services} that the controllers do not know"),
        hint: "start the other routers, or run `pilothouse routers forget` for those that are gone; if this lasts over \
               a minute, see `pilothouse help health-checks`, \"The controllers have lost a primary\"",
    }

    /// A service has a primary, but no controller has a check that can choose it. Routers stay with the last
    /// primary. Ends when the check is back, or the service is set with `--no-primary`.
    CheckLost = 95 { service: String } => {
        reporter: Overview,
        nature: Lasting,
        severity: Error,
        subject: Subject::Service(service.clone()),
        facts: [service],
        message: (
            "the service {service} has a primary, but no controller has a check for it, so routers follow no \
             switchover"
        ),
        hint: "give the controllers the check with `primary = true` again, or store one with `pilothouse cluster \
               services set NAME --check URL`; if all servers may take writes, use `--no-primary --accept-risk \
               strand-routers` instead",
    }
}
