//! Declares the events about the addresses of the controllers, and the links between them.

events! {
    network:

    /// The addresses of a controller changed.
    ControllerReaddressed = 17 { controller: ControllerId, name: ControllerName, index: u64, at: String } => {
        reporter: Cluster,
        nature: Once,
        occasion: *index,
        severity: Info,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, name, index],
        message: ("controller {controller} ({name}) has new addresses: {at}"),
        hint: LEARNED_BY_ALL,
    }

    /// The membership has wrong addresses for the controller. The event names the command that corrects them. Ends when
    /// both are equal.
    AddressDiffers = 46 { controller: ControllerId, listed: String, own: String, command: String } => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, listed, own, command],
        message: ("the cluster lists controller {controller} at {listed}, but it listens at {own}: run `{command}`"),
        hint: "run that command, or configure the previous addresses again; if no leader is elected, use `pilothouse \
               controller recover` as `pilothouse help recovery` describes",
    }

    /// The controller does not reach itself at one of its configured addresses. Ends when it does.
    AddressSilent = 47 { controller: ControllerId, addresses: String } => {
        reporter: Controller,
        nature: Measured,
        // Some networks do not route a host to its own public address, although it works for others.
        severity: Info,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, addresses],
        message: ("controller {controller} does not reach itself at {addresses}, which it advertises"),
        hint: "no action needed if others reach it there; otherwise correct `advertise` in its configuration, or the \
               network",
    }

    /// The controller is configured to advertise an address that the membership lacks. If the address works, the event
    /// names the command that applies it. Ends when the address is listed, or no longer configured.
    AddressUnlisted = 88 {
        controller: ControllerId,
        addresses: String,
        /// `None` if those addresses do not lead to the controller.
        command: Option<String>,
    } => {
        reporter: Controller,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, addresses],
        optional_fact: command,
        message: (
            "controller {controller} is configured to advertise {addresses}, which the cluster does not list{}",
            unlisted(command.as_deref())
        ),
        hint: if command.is_none() {
            "in its controller.toml, set `advertise` to the addresses in `pilothouse cluster members`, and restart \
             it; only if others do reach it there, list the address with `pilothouse cluster set-address`"
        } else {
            "run that command, or set `advertise` to the addresses in `pilothouse cluster members` and restart it"
        },
    }

    /// Another member answers at the address of a member, as after two hosts have swapped their addresses. The hint
    /// names the file or the command that repairs it. Ends when the address is right.
    AddressTaken = 103 { controller: ControllerId, other: ControllerId, at: String, remedy: String } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, other, at],
        message: ("controller {other} answers at {at}, which the cluster lists for controller {controller}"),
        hint: remedy,
    }

    /// The membership has a further address for the controller that is neither configured nor working, as during a
    /// renumbering. Ends when the address is removed, or works.
    AddressSpare = 104 { controller: ControllerId, addresses: String } => {
        reporter: Controller,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, addresses],
        message: ("the cluster also lists controller {controller} at {addresses}, where it does not answer"),
        hint: "if you are about to move it there, go on; if it has moved away from there, run `pilothouse cluster \
               set-address` with only its new addresses; see \"Renumber all controllers\" in `pilothouse help \
               controllers`",
    }

    /// For 30 s, a member has answered too slowly for the configured profile, because of a busy CPU or a slow network.
    /// Ends when it has been faster for 60 s.
    LinkSlow = 41 { controller: ControllerId, round_trip_ms: u64, allowed_ms: u64 } => {
        reporter: Leader,
        nature: Measured,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, round_trip_ms, allowed_ms],
        message: (
            "controller {controller} answers in {round_trip_ms} ms, and elections may fail above {allowed_ms} ms"
        ),
        hint: "look for a busy CPU on both hosts; if the network is that slow, every controller needs raft.profile = \
               \"far\": restart them one after the other if you change it",
    }

    /// A running voter has failed three times in a row to connect to another. Ends when it connects, or when another
    /// controller leads. It is an error if it lowers the failure tolerance to 0.
    LinkDown = 90 {
        one: ControllerId,
        other: ControllerId,
        message: String,
        /// Whether broken links have lowered the failure tolerance to 0.
        urgent: bool,
    } => {
        reporter: Leader,
        nature: Measured,
        severity: Warning, but Error if *urgent,
        subject: Subject::Controller(format!("{one} to {other}")),
        facts: [one, other, urgent],
        message: (
            "{message}{}",
            if *urgent { "; if the leader fails, the others may be unable to elect a new one" } else { "" }
        ),
        hint: "both controllers are running: open the peer port between their hosts, in both directions",
    }
}
