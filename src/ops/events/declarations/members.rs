//! Declares the events about the members of the cluster: who they are, and which of them work.

events! {
    members:

    /// This controller was removed from the cluster.
    Removed = 11 => {
        reporter: Controller,
        nature: Once,
        severity: Info,
        subject: Subject::Itself,
        facts: [],
        message: ("this controller was removed from the cluster"),
        hint: "stop it; its host can join again only as a new controller: run `pilothouse controller reset` there, \
               and create a new invitation with `pilothouse cluster invite`",
    }

    /// A controller was added as a learner.
    ControllerAdded = 13 { controller: ControllerId, name: ControllerName, index: u64 } => {
        reporter: Cluster,
        nature: Once,
        occasion: *index,
        severity: Info,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, name, index],
        message: ("controller {controller} ({name}) was added, without a vote"),
        hint: "no action needed if it was invited; otherwise run `pilothouse cluster promote ID` once it has caught \
               up",
    }

    /// A learner became a voter.
    ControllerPromoted = 14 { controller: ControllerId, name: ControllerName, index: u64 } => {
        reporter: Cluster,
        nature: Once,
        occasion: *index,
        severity: Info,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, name, index],
        message: ("controller {controller} ({name}) was promoted: it votes"),
        hint: LEARNED_BY_ALL,
    }

    /// A voter became a learner.
    ControllerDemoted = 15 { controller: ControllerId, name: ControllerName, index: u64 } => {
        reporter: Cluster,
        nature: Once,
        occasion: *index,
        severity: Info,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, name, index],
        message: ("controller {controller} ({name}) was demoted: it no longer votes"),
        hint: LEARNED_BY_ALL,
    }

    /// A controller was removed.
    ControllerRemoved = 16 { controller: ControllerId, name: ControllerName, index: u64 } => {
        reporter: Cluster,
        nature: Once,
        occasion: *index,
        severity: Info,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, name, index],
        message: ("controller {controller} ({name}) was removed"),
        hint: "stop its process; its data directory is no longer needed",
    }

    /// An invited learner is drained, short of space, or cannot connect to a voter or the other way round. Ends when
    /// that is mended, or `cluster demote` ends its promotion.
    PromotionWaits = 75 { controller: ControllerId, reason: String } => {
        reporter: Leader,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, reason],
        message: ("the invited controller {controller} does not vote yet: {reason}"),
        hint: "fix that, and it becomes a voter by itself; `pilothouse cluster demote ID` keeps it a learner",
    }

    /// A member has not answered for 60 s. Ends when it has answered for 10 s. It is an error if one more failure would
    /// stop all changes.
    MemberDown = 50 {
        controller: ControllerId,
        /// Whether one more failure would cost the quorum.
        urgent: bool,
    } => {
        reporter: Cluster,
        nature: Measured,
        severity: Warning, but Error if *urgent,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, urgent],
        message: (
            "controller {controller} takes no part in the cluster{}",
            if *urgent { "; if one more voter fails, nothing can be changed" } else { "" }
        ),
        hint: "run `pilothouse check` before you restart it, because that shows the cause and the remedy; if it is \
               lost for good, replace it as `pilothouse help recovery` describes",
    }

    /// A member has lagged far behind for 60 s. Ends when it has caught up. It is info while it receives a snapshot.
    MemberBehind = 51 {
        controller: ControllerId,
        /// Whether the member already receives a snapshot.
        receives: bool,
    } => {
        reporter: Cluster,
        nature: Measured,
        severity: Warning, but Info if *receives,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, receives_snapshot = receives],
        message: (
            "controller {controller} {}",
            if *receives { "is far behind and receives a snapshot" } else { "lags far behind the leader" }
        ),
        hint: if *receives {
            "no action needed: it catches up; `pilothouse cluster status` shows its progress"
        } else {
            "look at its disk, its load and the network to it; `pilothouse cluster status` shows its progress"
        },
    }

    /// A member runs on an older copy of its data directory. Ends when it is replaced.
    MemberWentBack = 39 { controller: ControllerId } => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller],
        message: ("controller {controller} runs on an older copy of its data directory, so the cluster rejects it"),
        hint: "its disk was restored or rolled back: replace it as `pilothouse help recovery` describes",
    }

    /// Two processes run as the same member. The event names both hosts. Ends when the copy stops.
    MemberTwice = 40 {
        controller: ControllerId,
        /// Where the original runs.
        member: String,
        copy: String,
    } => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, member, copy],
        message: ("two processes run as controller {controller}: the member at {member}, and a copy at {copy}"),
        hint: "stop the controller on the copy's host, and delete its files there; if the member is gone for good, \
               replace it as `pilothouse help recovery` describes",
    }

    /// A controller of another cluster answers at the address of a member. Ends when it stops, or the member is
    /// removed.
    MemberForeign = 98 { controller: ControllerId, name: ControllerName, cluster: ClusterId } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, name, cluster],
        message: ("the address of controller {controller} ({name}) answers for another cluster, {cluster}"),
        hint: "stop the controller on that host, which was started with other data or as another user; then see \"A \
               second cluster was founded\" in `pilothouse help recovery`",
    }

    /// A controller without data answers at the address of a member. Ends when it stops, or the member is removed.
    MemberBlank = 99 { controller: ControllerId, name: ControllerName } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, name],
        message: ("controller {controller} ({name}) was started without its data, so it takes no part in the cluster"),
        hint: "start it with its data, as the user that ran it before; if the data is lost, its log says how the \
               host joins again",
    }
}
