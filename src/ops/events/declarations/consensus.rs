//! Declares the events about the cluster as a whole: its leader, its majority, its data and its feature level.

events! {
    consensus:

    /// A controller became the leader.
    LeaderChanged = 12 { leader: ControllerId, before: Option<ControllerId>, term: u64 } => {
        reporter: Cluster,
        nature: Once,
        occasion: *term,
        severity: Info,
        subject: Subject::Controller(leader.to_string()),
        facts: [controller = leader, term],
        optional_fact: before,
        message: ("controller {leader} leads since term {term}{}", led_before(*before)),
        hint: "no action needed; if it repeats, look at the log of the former leader, at its disk and at the network \
               to it",
    }

    /// A controller has not heard from a leader for 15 s. Ends when there is a leader.
    NoLeader = 48 {
        /// The controller that has no leader.
        by: ControllerId,
        /// The members that do not answer it.
        silent: Vec<ControllerId>,
    } => {
        reporter: Cluster,
        nature: Measured,
        severity: Error,
        subject: Subject::Itself,
        facts: [by, silent = listed(silent)],
        message: ("controller {by} knows no leader, so it accepts no changes{}", unanswered(silent)),
        hint: REGAIN_THE_MAJORITY,
    }

    /// The leader has received no answer from a majority of the voters for 15 s. Ends when they answer.
    QuorumLost = 49 { silent: Vec<ControllerId> } => {
        reporter: Leader,
        nature: Measured,
        severity: Error,
        subject: Subject::Itself,
        facts: [silent = listed(silent)],
        message: ("the leader has lost its majority, so nothing can be changed{}", unanswered(silent)),
        hint: REGAIN_THE_MAJORITY,
    }

    /// A voter with a higher priority than the leader's has lost the leadership within a minute, at least twice in a
    /// row. Ends when it leads again.
    LeaderUnsteady = 58 { controller: ControllerId, times: u32 } => {
        reporter: Controller,
        nature: Measured,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, times],
        message: ("controller {controller} lost the leadership within a minute, {times} times in a row"),
        hint: "look at its log for crashes, or lower its raft.priority so that it is not made the leader again",
    }

    /// The leader has not committed a waiting entry for 5 s, although a majority answers. Ends when it commits, or no
    /// longer leads.
    WritesStalled = 83 => {
        reporter: Leader,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [],
        message: ("the leader cannot store changes, although a majority of the voters answers it"),
        hint: "check the controllers' disks, and the MTU between their hosts; the leader tries to hand over by itself",
    }

    /// A member runs with other heartbeat and election timeouts. Ends when they are equal.
    TimingDiffers = 34 { controller: ControllerId, theirs: String, own: String } => {
        reporter: Controller,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, theirs, own],
        message: ("controller {controller} runs with {theirs}, but this controller runs with {own}"),
        hint: "give every controller the same [raft] settings",
    }

    /// The leader has committed less than this controller holds. Ends when another controller leads.
    ClusterWentBack = 33 { leader: ControllerId } => {
        reporter: Controller,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [leader],
        message: (
            "leader {leader} lacks changes that this controller has: most controllers run on older copies of their \
             data"
        ),
        hint: "stop all controllers, and recover the one with the newest data: `pilothouse help recovery`",
    }

    /// Another controller runs the same cluster in another epoch, because one of them was recovered without the other.
    /// Ends when one of the two clusters is stopped.
    EpochsDiffer = 57 {
        controller: ControllerId,
        at: String,
        /// The other controller's epoch; `None` if it only says that this controller was removed.
        theirs: Option<u32>,
        own: u32,
    } => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, at, theirs = theirs.map_or("unknown".to_owned(), |epoch| epoch.to_string()), own],
        message: ("controller {controller} at {at} runs this cluster {} in epoch {own}", elsewhere(*theirs, *own)),
        hint: "the cluster was recovered or restored without one of the two: choose one, stop all controllers of the \
               other, and invite their hosts again; routers follow the later epoch, or in one epoch stay where they \
               are",
    }

    /// The replicated state of a member differs at the same position of the log. Ends when both are equal.
    StateDiffers = 25 { controller: ControllerId, index: u64 } => {
        reporter: Leader,
        nature: Lasting,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, index],
        message: ("the data of controller {controller} differs from the leader's at log index {index}"),
        hint: "do not finalize an upgrade; replace the controller that `pilothouse cluster upgrade status` shows to \
               differ from the majority, and report this as a bug",
    }

    /// The feature level was raised.
    LevelRaised = 18 { level: FeatureLevel, index: u64 } => {
        reporter: Cluster,
        nature: Once,
        occasion: *index,
        severity: Info,
        subject: Subject::Itself,
        facts: [level, index],
        message: ("the feature level was raised to {level}"),
        hint: "no action needed; you can no longer roll controllers back to a version without this level",
    }

    /// An upgrade could not be finalized for half an hour. Ends when it can be.
    UpgradeBlocked = 26 { level: FeatureLevel, message: String, hint: &'static str } => {
        reporter: Leader,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [level],
        message: ("the upgrade to feature level {level} is blocked: {message}"),
        hint: hint,
    }
}
