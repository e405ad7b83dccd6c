//! The error type of all commands: a chain of causes, a hint, and the exit status. `cli::run` prints it.

use std::fmt;

use tonic::Code;

use super::exit::ExitStatus;
use crate::config_layers::LoadError;
use crate::host::homes;
use crate::host::host_daemons::{self, Advice};
use pilothouse_domain::access::Denial;
use pilothouse_rpc::client::ClientError;
use pilothouse_rpc::status::message_and_hint;

#[derive(Debug)]
pub struct Failure {
    status: ExitStatus,
    error: anyhow::Error,
    hint: Option<String>,
    /// Whether the cause may end by itself, so that another try is worthwhile.
    is_passing: bool,
}

impl Failure {
    /// The command was refused or failed.
    pub fn new(message: impl fmt::Display) -> Self {
        Self {
            status: ExitStatus::Failed,
            error: anyhow::anyhow!("{message}"),
            hint: None,
            is_passing: false,
        }
    }

    pub fn usage(message: impl fmt::Display) -> Self {
        Self {
            status: ExitStatus::Usage,
            ..Self::new(message)
        }
    }

    #[must_use]
    pub fn hint(self, hint: impl Into<String>) -> Self {
        Self {
            hint: Some(hint.into()).filter(|hint| !hint.is_empty()),
            ..self
        }
    }

    /// Replaces the message and the hint, if there is advice. The exit status stays.
    pub fn or_advice(self, advice: Option<Advice>) -> Self {
        match advice {
            Some(Advice { problem, hint }) => Self {
                status: self.status,
                ..Self::new(problem).hint(hint)
            },
            None => self,
        }
    }

    /// Marks the cause as one that may end by itself.
    pub fn passing(self) -> Self {
        Self {
            is_passing: true,
            ..self
        }
    }

    pub const fn is_passing(&self) -> bool {
        self.is_passing
    }

    /// Adds the operation that failed, in front of the cause.
    #[must_use]
    pub fn doing(self, what: impl fmt::Display + Send + Sync + 'static) -> Self {
        Self {
            error: self.error.context(what),
            ..self
        }
    }

    /// Converts it into an error whose message includes the hint.
    pub fn into_error(self) -> anyhow::Error {
        match self.hint {
            Some(hint) => anyhow::anyhow!("{:#}; {hint}", self.error),
            None => self.error,
        }
    }

    /// The message with its causes, and the hint, which may be empty.
    pub fn into_texts(self) -> (String, String) {
        (format!("{:#}", self.error), self.hint.unwrap_or_default())
    }

    pub fn is_syntax_error(&self) -> bool {
        matches!(self.error.downcast_ref(), Some(LoadError::NotToml { .. }))
    }

    /// The message for logs and alerts. Of a syntax error it keeps only the first line, because the further lines quote
    /// the file, which may hold a secret.
    pub fn summary(&self) -> String {
        let message = format!("{:#}", self.error);
        match message.split_once('\n') {
            Some((first, _)) if self.is_syntax_error() => first.to_owned(),
            _ => message,
        }
    }

    pub fn status(&self) -> ExitStatus {
        self.status
    }

    /// Formats the chain of causes, then the hint on a separate line; `paint` colours the two labels.
    pub fn rendered(&self, paint: impl Fn(&str) -> String) -> String {
        let mut previous = self.error.to_string();
        let mut text = format!("{} {previous}\n", paint("error:"));
        for cause in self.error.chain().skip(1).map(ToString::to_string) {
            // Some errors include their cause, because they are also shown without the chain.
            if !previous.contains(&cause) {
                text.push_str(&format!("  because {cause}\n"));
            }
            previous = cause;
        }
        if let Some(hint) = &self.hint {
            text.push_str(&format!("{} {hint}\n", paint("hint:")));
        }
        text
    }
}

impl Failure {
    /// Wraps an error that names its remedy in its message, as those of the lower layers do.
    pub fn of(error: impl std::error::Error + Send + Sync + 'static) -> Self {
        anyhow::Error::from(error).into()
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self {
            status: ExitStatus::Failed,
            error,
            hint: None,
            is_passing: false,
        }
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        anyhow::Error::from(error).into()
    }
}

impl From<LoadError> for Failure {
    fn from(error: LoadError) -> Self {
        let hint = error.hint();
        Self {
            status: ExitStatus::Failed,
            error: error.into(),
            hint: Some(hint),
            is_passing: false,
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::NoTarget => Self::new("no controller is given").hint(
                "give its admin port with --endpoint https://HOST:PORT or PILOTHOUSE_ENDPOINT, or a file with --config; \
                 if you have no cluster yet, try `pilothouse demo`, or create one with `pilothouse cluster init`",
            ).or_advice(host_daemons::without_controller(homes::written_config(homes::ROUTER).is_some())),
            ClientError::Unreachable { tried } => {
                let tried: Vec<_> = tried.iter().map(|(target, why)| format!("{target} ({why})")).collect();
                Self::new(format!("no controller responded: {}", tried.join(", ")))
                    .hint("check that a controller runs, that these are admin ports, and that any proxy passes TLS through \
                           unchanged; --endpoint accepts several; if the controllers are lost, see `pilothouse help recovery`")
            }
            ClientError::Refused { at, reason, .. } if reason == Denial::Unknown.code() => {
                Self::new(format!("the version of {at} does not support this command"))
                    .hint("upgrade a controller, and give the --endpoint of the upgraded one")
            }
            ClientError::Refused {
                at,
                code: Code::Unimplemented,
                ..
            } => {
                Self::new(format!("{at} is not an admin port")).hint("use the port in `listen.admin` of the controller")
            }
            ClientError::Refused { at, message, hint, .. } => {
                let (message, hint) = message_and_hint(&message, hint.as_deref());
                if hint.is_empty() {
                    let usual = format!("{at} sent this error; `pilothouse cluster status` shows the cluster");
                    return Self::new(message).hint(usual);
                }
                Self::new(message).hint(hint)
            }
            ClientError::Broken { at, message } => Self::new(format!("the response of {at} is incomplete: {message}"))
                .hint(
                    "check that this is an admin port; a requested change may have happened, so check \
                     `pilothouse cluster status` before you repeat it",
                ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_rpc::client::Target;

    fn plain(failure: &Failure) -> String {
        failure.rendered(str::to_owned)
    }

    #[test]
    fn prints_the_chain_of_causes_and_the_hint() {
        let failure = Failure::from(std::io::Error::other("disk on fire"))
            .doing("cannot open /x")
            .hint("water");
        assert_eq!(
            plain(&failure),
            "error: cannot open /x\n  because disk on fire\nhint: water\n"
        );
        assert_eq!(failure.status(), ExitStatus::Failed);
    }

    #[test]
    fn omits_a_cause_that_the_message_includes() {
        let failure = Failure::from(std::io::Error::other("disk on fire")).doing("cannot open /x: disk on fire; water");
        assert_eq!(plain(&failure), "error: cannot open /x: disk on fire; water\n");
    }

    #[test]
    fn an_empty_hint_prints_no_line() {
        assert_eq!(plain(&Failure::new("no room").hint("")), "error: no room\n");
    }

    #[test]
    fn a_refusal_prints_its_hint_once() {
        let refused = ClientError::Refused {
            at: Target::Socket("/s".into()),
            reason: "would_lose_quorum".into(),
            message: "controller 2 is down; repair it first".into(),
            hint: Some("repair it first".into()),
            code: Code::FailedPrecondition,
        };
        assert_eq!(
            plain(&refused.into()),
            "error: controller 2 is down\nhint: repair it first\n"
        );
    }

    #[test]
    fn distinguishes_an_older_controller_from_a_wrong_port() {
        let refused = |reason: &str| ClientError::Refused {
            at: Target::Socket("/s".into()),
            reason: reason.into(),
            message: "this port has no such RPC".into(),
            hint: None,
            code: Code::Unimplemented,
        };
        assert!(plain(&refused("unknown_rpc").into()).contains("does not support this command"));
        assert!(plain(&refused("").into()).contains("is not an admin port"));
    }

    #[test]
    fn every_client_error_has_a_hint() {
        let at = Target::Socket("/s".into());
        let errors = [
            ClientError::NoTarget,
            ClientError::Unreachable {
                tried: vec![(at.clone(), "gone".into())],
            },
            ClientError::Broken {
                at: at.clone(),
                message: "cut".into(),
            },
            ClientError::Refused {
                at: at.clone(),
                reason: String::new(),
                message: String::new(),
                hint: None,
                code: Code::Unimplemented,
            },
            ClientError::Refused {
                at,
                reason: String::new(),
                message: "no".into(),
                hint: None,
                code: Code::Internal,
            },
        ];
        for error in errors {
            let text = plain(&error.into());
            assert!(text.contains("\nhint: "), "{text}");
        }
    }
}
