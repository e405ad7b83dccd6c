//! Declares the events about a daemon's process and its host: tasks, limits, clocks and alerts.

events! {
    processes:

    /// A task of the router panicked and was restarted.
    TaskPanicked = 6 { task: &'static str, message: String } => {
        reporter: Router,
        nature: Once,
        severity: Error,
        subject: Subject::Itself,
        facts: [task],
        message: ("the task {task:?} of this router panicked and was restarted: {message}"),
        hint: "the task was restarted; this is a bug in this build: report it",
    }

    /// The address of the router's HTTP API is taken, or is a socket on a read-only disk. Ends when the router listens.
    NotListening = 29 { at: String, message: String } => {
        reporter: Router,
        nature: Lasting,
        severity: Error,
        subject: Subject::Address(at.clone()),
        facts: [at],
        message: ("cannot listen on {at} (http): {message}"),
        hint: "stop the process that uses the address, or choose another one (`http`); the router retries until it \
               works",
    }

    /// The last reload or upgrade has failed. Ends with one that succeeds.
    ChangeFailed = 73 { message: String } => {
        reporter: Both,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [],
        message: ("a reload or an upgrade has failed: {message}"),
        hint: "the daemon goes on as before: fix the cause, and repeat the command; a restart may fail too, unless \
               this message asks for one",
    }

    /// Four posts in a row to a webhook failed. It must speak TLS 1.3 or plain text, and alerts use no HTTP proxy. Ends
    /// when a post succeeds.
    AlertsUndelivered = 64 { to: String, message: String } => {
        reporter: Both,
        nature: Measured,
        severity: Warning,
        subject: Subject::Address(to.clone()),
        facts: [to],
        message: ("alerts do not reach {to}: {message}"),
        hint: "check alerts.url, and the network to it; alerts use no HTTP proxy",
    }

    /// Nearly all file descriptors are in use. Ends when some are free.
    DescriptorsShort = 44 { open: u64, limit: u64 } => {
        reporter: Controller,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [open, limit],
        message: ("{open} of {limit} file descriptors are open, so new connections may soon fail"),
        hint: "raise the limit of open files (LimitNOFILE, ulimit -n) and restart",
    }

    /// Sessions, routers, tokens, bans, controllers, or the bytes of the list, of the log or of the garbage in its
    /// files have reached 80 % of their limit. Ends below 75 %.
    LimitNear = 54 { what: &'static str, used: u64, limit: u64, hint: &'static str } => {
        reporter: Controller,
        nature: Measured,
        severity: Warning,
        subject: Subject::Limit(what),
        facts: [what, used, limit],
        message: ("a limit is nearly reached, {what}: {used} of at most {limit}"),
        hint: hint,
    }

    /// The kernel queues fewer new connections than routers may open at once. Ends when `net.core.somaxconn` is raised.
    BacklogShort = 56 { limit: u32 } => {
        reporter: Controller,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [limit],
        message: ("the kernel queues only {limit} new connections, so a large fleet reconnects slowly"),
        hint: "set net.core.somaxconn to 4096 or more, and restart the controller",
    }

    /// The clock of a member differs from the others. Ends when it is correct.
    ClockOff = 42 { controller: ControllerId, by_s: i64 } => {
        reporter: Leader,
        nature: Measured,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, by_s],
        message: (
            "the clock of controller {controller} is {} s {} the others",
            by_s.unsigned_abs(), if *by_s < 0 { "behind" } else { "ahead of" }
        ),
        hint: "repair time synchronisation (NTP) on that controller's machine",
    }

    /// The router's clock differs from the controllers' by more than five minutes. Ends when it is correct.
    ClockWrong = 61 { by_s: i64 } => {
        reporter: Router,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [by_s],
        message: (
            "the clock of this host differs from the controllers' by {by_s:+} s, so the router checks certificates \
             by the controllers' time"
        ),
        hint: if *by_s > 0 {
            "set the clock, and turn on NTP; if it is right and the controllers were suspended, as on a laptop, \
             wait: they hold their time back for ten minutes"
        } else {
            "set the clock, and turn on NTP: other programs on this host may depend on it"
        },
    }

    /// The replicated time is ahead of the controllers' clocks. Ends when it is reset, or when the clocks reach it.
    TimeAhead = 43 { by_s: u64 } => {
        reporter: Leader,
        nature: Measured,
        severity: Error,
        subject: Subject::Itself,
        facts: [by_s],
        message: ("the time that the cluster has stored is {by_s} s ahead of the controllers' clocks"),
        hint: "check the clocks of all controllers, then run `pilothouse cluster time reset`: until then join tokens \
               do not expire as they should",
    }
}
