//! Collects the results of checks. `console::output::checks` prints them.

use super::problem::Problem;
use crate::events::Severity;
use pilothouse_domain::text::is_unprintable;

/// The results of the checks of one command, including those that have passed.
#[derive(Debug, Default)]
pub struct Findings {
    pub checks: Vec<Problem>,
}

impl Findings {
    pub fn of(problems: Vec<Problem>) -> Self {
        let mut findings = Self::default();
        for problem in problems {
            findings.push(problem.severity, &problem.code, &problem.message, &problem.hint);
        }
        findings
    }

    pub fn worst(&self) -> Severity {
        let severities = self.checks.iter().map(|problem| problem.severity);
        severities.max().unwrap_or(Severity::Info)
    }

    pub fn push(&mut self, severity: Severity, code: &str, message: &str, hint: &str) {
        // Texts of other processes may contain line breaks and escape sequences.
        let [code, message, hint] = [code, message, hint].map(|text| text.replace(is_unprintable, " "));
        self.checks.push(Problem {
            code,
            severity,
            message,
            hint: if severity == Severity::Info {
                String::new()
            } else {
                hint
            },
        });
    }

    pub fn fail(&mut self, code: &str, message: impl AsRef<str>, hint: impl AsRef<str>) {
        self.push(Severity::Error, code, message.as_ref(), hint.as_ref());
    }

    pub fn warn(&mut self, code: &str, message: impl AsRef<str>, hint: impl AsRef<str>) {
        self.push(Severity::Warning, code, message.as_ref(), hint.as_ref());
    }

    /// Records that a check has passed, unless a finding with its code exists. So call it after the check's problems
    /// were added.
    pub fn otherwise_pass(&mut self, code: &str, message: impl AsRef<str>) {
        if self.checks.iter().all(|finding| finding.code != code) {
            self.push(Severity::Info, code, message.as_ref(), "");
        }
    }

    /// Adds a finding whose text, if it is a failure, ends with the remedy.
    pub fn add(&mut self, check: &str, finding: Result<impl AsRef<str>, impl AsRef<str>>) {
        match finding {
            Ok(text) => self.push(Severity::Info, check, text.as_ref(), ""),
            Err(text) => self.push(Severity::Error, check, text.as_ref(), ""),
        }
    }

    /// Adds a line for each problem, or one that says `good` if there is none.
    pub fn expect_none(&mut self, check: &str, good: &str, problems: Vec<String>, severity: Severity, hint: &str) {
        if problems.is_empty() {
            self.push(Severity::Info, check, good, "");
        }
        for problem in &problems {
            self.push(severity, check, problem, hint);
        }
    }

    pub fn failures(&self) -> impl Iterator<Item = &Problem> {
        self.checks.iter().filter(|line| line.severity == Severity::Error)
    }
}
