//! Results of checks: one line each, as text, JSON or JUnit. The JSON field names are stable.

use serde::{Serialize, Serializer};

use super::console::{Style, Tone, paint};
use super::table::fold;
use super::text::object;
use pilothouse_domain::text::is_unprintable;
use pilothouse_domain::text::xml_escaped;
use pilothouse_ops::Problem;
use pilothouse_ops::events::Severity;

/// The results of the checks of one command, including those that have passed.
#[derive(Debug, Default)]
pub struct Findings {
    pub checks: Vec<Problem>,
}

impl Serialize for Findings {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut checks = Vec::new();
        for problem in &self.checks {
            checks.push(object! {
                check: &problem.code,
                result: result(problem.severity),
                finding: &problem.message,
                hint: &problem.hint,
            });
        }
        object! { result: result(self.worst()), checks: checks }.serialize(serializer)
    }
}

/// A severity as the result of a check.
const fn result(severity: Severity) -> &'static str {
    match severity {
        Severity::Info => "ok",
        Severity::Warning => "warn",
        Severity::Error => "fail",
    }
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

    #[must_use]
    pub fn text(&self, style: Style) -> String {
        let width = self.checks.iter().map(|line| line.code.len()).max().unwrap_or(0);
        let mut text = String::new();
        for problem in &self.checks {
            let tone = match problem.severity {
                Severity::Info => Tone::Plain,
                Severity::Warning => Tone::Doubtful,
                Severity::Error => Tone::Bad,
            };
            let label = format!("{:4}  {:width$}  ", result(problem.severity), problem.code);
            let row = fold(style, &label, &problem.message);
            let hint = &problem.hint;
            text += &paint(style.colour, tone, &row);
            text.push('\n');
            if !hint.is_empty() {
                text += &fold(style, &format!("      {:width$}  ", ""), &format!("hint: {hint}"));
                text.push('\n');
            }
        }
        text
    }

    /// JUnit has no warnings, so they are passed cases with an error output.
    #[must_use]
    pub fn junit(&self) -> String {
        let tests = self.checks.len();
        let failures = self.failures().count();
        let cases: String = self.checks.iter().map(junit_case).collect();
        format!(
            "<testsuite name=\"pilothouse check\" tests=\"{tests}\" failures=\"{failures}\">\n{cases}</testsuite>\n"
        )
    }
}

#[must_use]
pub const fn grade(fails: bool, warns: bool) -> Severity {
    if fails {
        Severity::Error
    } else if warns {
        Severity::Warning
    } else {
        Severity::Info
    }
}

fn junit_case(line: &Problem) -> String {
    let check = xml_escaped(&line.code);
    let finding = xml_escaped(&line.message);
    let hint = xml_escaped(&line.hint);
    let content = match line.severity {
        Severity::Info => format!("<system-out>{finding}</system-out>"),
        Severity::Warning => format!("<system-err>{finding}; {hint}</system-err>"),
        Severity::Error => format!("<failure message=\"{finding}\">{hint}</failure>"),
    };
    format!("  <testcase classname=\"check\" name=\"{check}\">{content}</testcase>\n")
}
