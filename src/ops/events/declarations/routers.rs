//! Declares the events about routers: their registrations, their sessions and their outputs.

events! {
    routers:

    /// Two live routers use the same id.
    SessionSuperseded = 8 { router: String } => {
        reporter: Controller,
        nature: Once,
        severity: Info,
        subject: Subject::Router(router.clone()),
        facts: [router],
        message: ("router {router} opened a newer session; the older one ends"),
        hint: "if this repeats, two routers use one id: give each its own",
    }

    /// A router registered for the first time. Routers that register in the same second share one event.
    RouterRegistered = 10 { router: String, others: u64 } => {
        reporter: Controller,
        nature: Once,
        severity: Info,
        subject: Subject::Router(router.clone()),
        facts: [router, others],
        message: (
            "router {router} registered{}",
            if *others > 0 { format!(", and {others} more") } else { String::new() }
        ),
        hint: "no action needed",
    }

    /// Registered routers have had no session for two minutes. It names their number and the three most recent losses.
    /// Departed routers do not count. Ends when all are back or forgotten.
    RoutersLost = 35 { routers: usize, examples: String } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [routers, examples],
        message: (
            "{} been disconnected from the controllers for minutes",
            routers_that(routers, examples, "has", "have")
        ),
        hint: "run `pilothouse status` on the router's host; if that host is gone for good, run `pilothouse routers \
               forget ID`; `pilothouse routers list --state disconnected` lists all such routers",
    }

    /// Two hosts run under one router id, and the one that started first gets no session. Ends when it has one, or
    /// after 20 minutes without its attempts.
    RouterTwice = 63 { router: String } => {
        reporter: Both,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Router(router.clone()),
        facts: [router],
        message: ("two hosts run as router {router}, so the one that started first gets no session"),
        hint: "a disk was cloned: stop the router on the clone, which is usually the host that has the sessions, and \
               the original returns by itself; then follow `pilothouse help routers`",
    }

    /// For 60 s, routers of this controller have failed to use any other controller, although another one was running
    /// and not drained. Ends when each reaches a second controller, or when no other controller is in service.
    RoutersDependent = 96 { controller: ControllerId, routers: usize, examples: String, after_s: u64 } => {
        reporter: Controller,
        nature: Measured,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, routers, examples, after_s],
        message: (
            "{} been able to use only controller {controller} for {after_s} s or more, although another controller \
             is in service; without controller {controller}, such a router would learn of no change",
            routers_that(routers, examples, "has", "have")
        ),
        hint: "open the other controllers' router ports to the routers' hosts; `pilothouse routers show ID --live` \
               shows what is wrong with each address",
    }

    /// With one controller fewer, the others could not hold all sessions. Ends when they could.
    CapacityShort = 55 { sessions: u64, capacity: u64 } => {
        reporter: Cluster,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [sessions, capacity],
        message: ("if one controller fails, the others can hold only {capacity} of the routers' {sessions} sessions"),
        hint: "add a controller with `pilothouse cluster invite`, or raise the limit of open files",
    }

    /// An output fails, so its readers follow an older list. The message is that of the first output; `pilothouse
    /// status` shows all. Ends when all work.
    OutputStale = 31 {
        /// The configuration key of the output.
        output: &'static str,
        message: String,
    } => {
        reporter: Router,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [output],
        message: (
            "output.{output} {}: {message}",
            if *output == "forward" { "does not work" } else { "does not show the list in use" }
        ),
        hint: if *output == "forward" {
            "the clients of that forwarder fail: fix that error on the router's host, and the router retries by \
             itself"
        } else {
            "programs that read this output still use an older list; fix that error, and the router retries by itself"
        },
    }

    /// The host name of a server has never resolved, so the templates have no IP address for it. Ends when all resolve.
    NameUnresolved = 66 { message: String } => {
        reporter: Router,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [],
        message: ("the templates leave out servers whose names do not resolve: {message}"),
        hint: "repair the name or the nameserver; the router then renders the templates again",
    }
}
