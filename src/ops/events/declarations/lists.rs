//! Declares the events about the list: its publication, its refusal, and a router's search for one.

events! {
    lists:

    /// The router refused a list that a controller offered. It is an error for two lists with the same version. It is
    /// info if the list was merely late.
    OfferRefused = 0 {
        /// The controller that offered the list.
        from: Subject,
        at: String,
        /// `Refusal::code`.
        reason: &'static str,
        message: String,
        hint: String,
        /// Whether a newer list had just overtaken the offer. Then no action is needed.
        late: bool,
    } => {
        reporter: Router,
        nature: Once,
        severity: Warning, but Info if *late, but Error if disagrees(reason),
        subject: from.clone(),
        facts: [from, at, reason, late],
        message: ("refused a list offered by {}{at}: {message}", named(from)),
        hint: if *late { OVERTAKEN } else { hint },
    }

    /// A router refused a list that this controller offered. It is an error for two lists with the same version. It is
    /// info if the list was merely late.
    RouterRefused = 1 {
        router: String,
        /// The code that the router sent.
        reason: String,
        message: String,
        /// Whether a newer list had just overtaken the offer, according to the router.
        late: bool,
    } => {
        reporter: Controller,
        nature: Once,
        severity: Warning, but Info if *late, but Error if disagrees(reason),
        subject: Subject::Router(router.clone()),
        facts: [router, reason, late],
        message: ("router {router} refused a list: {message}"),
        hint: if *late {
            OVERTAKEN
        } else {
            "the router keeps its previous list; `pilothouse events --router ID` shows why"
        },
    }

    /// A removed controller offered a list of a later epoch, and the router adopted it.
    ControllerReturned = 3 { controller: ControllerId, version: String } => {
        reporter: Router,
        nature: Once,
        severity: Error,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, version],
        message: (
            "controller {controller}, which had been removed, offered version {version} of a later epoch: the \
             cluster was restored to a state from before its removal"
        ),
        hint: "no action needed if you restored the cluster; otherwise stop that controller and find out who runs it",
    }

    /// The router adopted the first list of a later epoch, because the cluster was recovered or restored.
    Recovered = 4 { before: String, version: String } => {
        reporter: Router,
        nature: Once,
        severity: Info,
        subject: Subject::Itself,
        facts: [before, version],
        message: ("follows the recovered cluster: adopted list {version} after {before}"),
        hint: "no action needed if you recovered or restored the cluster; otherwise find out who did: `pilothouse \
               cluster status`",
    }

    /// An operator made the router accept a list that it had refused.
    TrustReset = 5 { before: String, version: String, from: Subject } => {
        reporter: Router,
        nature: Once,
        severity: Warning,
        subject: Subject::Itself,
        facts: [before, version, from],
        message: ("forgot list {before} and adopted {version}, as an operator asked through {from}"),
        hint: "no action needed if an operator ran `pilothouse routers trust-reset`; otherwise stop that controller",
    }

    /// A controller list was published, and either all router sessions acknowledged it, or some did not within 60 s. A
    /// router usually has two.
    ListPublished = 19 {
        version: ListVersion,
        /// Number of sessions, of which a router has several.
        routers: u64,
        /// Number of sessions that have not acknowledged the list.
        behind: u64,
    } => {
        reporter: Cluster,
        nature: Once,
        occasion: version.index,
        severity: Info,
        subject: Subject::Itself,
        facts: [version, routers, behind],
        message: ("controller list {version} was published{}", acknowledged(*routers, *behind)),
        hint: if *behind == 0 {
            "no action needed"
        } else {
            "see which routers hold another list: `pilothouse routers list`"
        },
    }

    /// The router uses an older list, or no controller of its list answers. Ends when the router knows that it holds
    /// the newest list.
    FellBack = 20 {
        /// The source: `previous`, `reserve` or `hints`.
        to: &'static str,
        message: String,
    } => {
        reporter: Router,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [to],
        message: ("fell back to {to}: {message}"),
        hint: AWAIT_A_CONTROLLER,
    }

    /// The router knows or reaches only its seeds. Ends like `fell_back`. It is info at the first start.
    RunningOnSeeds = 21 {
        /// Whether the router never had a list, as every new router.
        first: bool,
        message: String,
    } => {
        reporter: Router,
        nature: Lasting,
        severity: Warning, but Info if *first,
        subject: Subject::Itself,
        facts: [first],
        message: ("{} seeds: {message}", if *first { "running on" } else { "fell back to" }),
        hint: AWAIT_A_CONTROLLER,
    }

    /// The router has had no session for `no_controller_after_ms` (30 s). Ends when a controller answers.
    NoControllerReachable = 22 {
        after: Duration,
        /// Number of addresses that the router tries.
        known: usize,
        /// Version of the list that stays in use, if there is one.
        held: Option<String>,
    } => {
        reporter: Router,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [after_s = after.as_secs(), known, held = held.as_deref().unwrap_or("none")],
        message: (
            "no controller of its cluster reachable for {} s at any of {known} known addresses; {}",
            after.as_secs(), in_use(held.as_deref())
        ),
        hint: "the router keeps its list and retries; `pilothouse status` on its host shows what is wrong with each \
               address, and `pilothouse cluster status` which controllers run",
    }

    /// Routers would refuse the list that the controller was about to publish. Ends when it publishes a good list.
    PublicationWithheld = 24 {
        /// `Refusal::code` or `Defect::code`.
        reason: &'static str,
        message: String,
    } => {
        reporter: Controller,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [reason],
        message: ("withheld a list that routers would refuse: {message}"),
        hint: if *reason == "unendorsed" {
            "routers keep the previous list: start the controllers that are down, even one that you are removing, or \
             promote another voter"
        } else {
            "the previous list stays published; this is a bug in this build: report it, and transfer leadership to \
             another controller"
        },
    }

    /// Routers hold newer lists than the committed one, and refuse it. Ends when no router does.
    RoutersAhead = 45 {
        /// Number of such routers connected to this controller.
        routers: usize,
        highest: String,
        committed: String,
    } => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Itself,
        facts: [routers, highest, committed],
        message: (
            "the cluster's list {committed} is refused by {} with newer lists (up to {highest})",
            counted(routers, "router")
        ),
        hint: "after a restore, these routers follow a second cluster, from a later restore or an earlier use of the \
               same invitation: if its data is lost, stop this one, reset its host, and run `pilothouse cluster \
               restore` again with your newest snapshot; if the controllers were restored from copies of their \
               disks, stop them, run `pilothouse controller recover` on one, and invite the others anew; if a faulty \
               controller forged the newer list, stop these routers and run `pilothouse router trust --cluster UUID \
               --reset-floor`",
    }

    /// Routers that held a list signed by two voters refuse that of a sole voter. Ends when a second one is promoted.
    SecondVoterNeeded = 80 { routers: usize } => {
        reporter: Controller,
        nature: Measured,
        severity: Error,
        subject: Subject::Itself,
        facts: [routers],
        message: (
            "the list of the only voter is refused by {}, for lack of a second signature",
            counted(routers, "router")
        ),
        hint: "add a second voter with `pilothouse cluster invite`, then `pilothouse cluster promote`; the routers \
               keep their old list until then",
    }

    /// Routers refuse the lists because they belong to another cluster. Ends 60 s after the last such refusal.
    RoutersForeign = 97 { cluster: ClusterId, routers: usize, examples: String } => {
        reporter: Cluster,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [cluster, routers, examples],
        message: (
            "{} to another cluster, so the lists of this cluster ({cluster}) are refused there",
            routers_that(routers, examples, "belongs", "belong")
        ),
        hint: "controllers form a new cluster if they start without their data, or as another user; see \"A second \
               cluster was founded\" in `pilothouse help recovery`",
    }

    /// The router has sessions only at addresses that have left its list, and cannot connect to any listed address.
    /// Ends when it can.
    AddressOutdated = 100 { at: String, message: String } => {
        reporter: Router,
        nature: Measured,
        severity: Warning,
        subject: Subject::Itself,
        facts: [at],
        message: ("the router reaches no address in its list, and depends on the former address {at}: {message}"),
        hint: "let the router's host resolve and reach the addresses in `pilothouse cluster members`, or correct \
               them with `pilothouse cluster set-address`",
    }
}
