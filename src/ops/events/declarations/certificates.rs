//! Declares the events about certificates and join tokens.

events! {
    certificates:

    /// New certificate files are in use.
    CertificateReplaced = 7 { principal: String } => {
        reporter: Both,
        nature: Once,
        severity: Info,
        subject: Subject::Itself,
        facts: [principal],
        message: ("the certificate of {principal} was replaced"),
        hint: "no action needed: open connections keep the earlier certificate until they end",
    }

    /// The certificate files cannot be used. The previous ones stay in use; a router that never had any serves its
    /// saved list. Ends when the files are usable.
    CertificateUnusable = 27 { message: String } => {
        reporter: Both,
        nature: Lasting,
        severity: Error,
        subject: Subject::Itself,
        facts: [],
        message: ("the certificates on disk cannot be used: {message}"),
        hint: "repair the file; it is read again as soon as it changes",
    }

    /// The certificate expires within 30 days, 7 days or 1 day. Ends when it is replaced. It is an error once expired.
    CertificateExpires = 28 {
        /// The name of the file, such as `certificate` or `ca-routers`.
        certificate: &'static str,
        /// The remaining time, for example `within 7 days`.
        within: String,
        /// Whether the certificate has expired.
        over: bool,
    } => {
        reporter: Both,
        nature: Lasting,
        severity: Warning, but Error if *over,
        subject: Subject::Certificate((*certificate).to_owned()),
        facts: [certificate, within, over],
        message: ("a certificate ({certificate}) {}", expiry(within, *over)),
        hint: "renew it with `pilothouse pki rotate` or `pki renew`, which needs no restart; a router renews its own \
               certificate if its configuration has `renew_certificate = true`",
    }

    /// The router cannot write its renewed certificate, and uses it from memory. Ends when it is saved.
    CertificateUnsaved = 82 { message: String } => {
        reporter: Router,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [],
        message: ("the renewed certificate is in use, but only in memory: {message}"),
        hint: "make the router's directory writable; after a restart it would have only its old certificate, which \
               expires",
    }

    /// Three attempts in a row to renew the certificate failed. Ends when it is renewed. It is an error when less than
    /// a third of the certificate's lifetime, or less than a week, is left.
    NotRenewed = 30 {
        /// Whether the certificate expires soon.
        urgent: bool,
        message: String,
    } => {
        reporter: Router,
        nature: Lasting,
        severity: Warning, but Error if *urgent,
        subject: Subject::Itself,
        facts: [urgent],
        message: ("the certificate cannot be renewed: {message}"),
        hint: "check that the router reaches a controller that has the routers' CA and its key; otherwise create a \
               new token, and run `pilothouse router enroll --again` on the router's host",
    }

    /// A request for a certificate was rejected because of its join token, or because the grace of an expired
    /// certificate does not apply. It is info if the token is unknown.
    EnrolmentRefused = 9 {
        /// The router id in the request, unverified.
        router: String,
        /// `TokenRefusal::code`.
        reason: &'static str,
        message: String,
        hint: &'static str,
    } => {
        reporter: Controller,
        nature: Once,
        // Anyone can send unknown tokens, so they must not raise warnings.
        severity: Warning, but Info if *reason == UNKNOWN_TOKEN,
        // The router name in a request with an unknown token is unverified, so it does not become a subject.
        subject: if *reason == UNKNOWN_TOKEN { Subject::Itself } else { Subject::Router(router.clone()) },
        facts: [router, reason],
        message: ("rejected an enrolment as router {router}: {message} ({reason})"),
        hint: hint,
    }

    /// An enrolled router was started with a token of another trust domain. Ends with a start without that token.
    TokenOfOtherCluster = 74 { token: String, own: String } => {
        reporter: Router,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [token, own],
        message: ("the token is for the cluster {token}, but this router is enrolled in {own}, and stays there"),
        hint: "start the router without that token; or, to move it to the other cluster, stop it and delete its \
               directory first",
    }

    /// Disconnected routers cannot return with their certificates, or soon cannot. Ends when they return or are
    /// forgotten.
    RouterCertificatesEnd = 62 { routers: usize, examples: String } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Itself,
        facts: [routers, examples],
        message: (
            "{} a certificate that the controllers reject, or will soon reject",
            routers_that(routers, examples, "has", "have")
        ),
        hint: "`pilothouse routers show ID` says why: start the router in time, or enroll it again; if its host is \
               gone, run `pilothouse routers forget ID`",
    }

    /// A member accepts connections, but one side refuses the other's certificate, as with a wrong clock. Ends when TLS
    /// works, or the member stops.
    MemberTlsFailed = 102 { controller: ControllerId, name: ControllerName, reason: String } => {
        reporter: Cluster,
        nature: Lasting,
        severity: Warning,
        subject: Subject::Controller(controller.to_string()),
        facts: [controller, name],
        message: ("controller {controller} ({name}) accepts connections, but TLS with it fails: {reason}"),
        hint: "compare the clocks of the controllers' hosts, because a wrong clock makes certificates invalid; then \
               look for the certificate's fault in the log on that host",
    }
}
