//! Results of checks: one line each, as text, JSON or JUnit. The JSON field names are stable.

use serde::Serialize;

use super::console::{Style, Tone, paint};
use super::table::fold;
use pilothouse_domain::text::is_unprintable;
use pilothouse_domain::text::xml_escaped;
use pilothouse_ops::events::Severity;
use pilothouse_rpc::problems::Finding;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Grade {
    #[default]
    Ok,
    Warn,
    Fail,
}

#[derive(Debug, Clone, Serialize)]
pub struct Line {
    pub check: String,
    pub result: Grade,
    pub finding: String,
    /// Empty if nothing has to be done, or if the finding ends with its remedy.
    pub hint: String,
}

#[derive(Debug, Default, Serialize)]
pub struct Findings {
    /// The worst of all results.
    pub result: Grade,
    pub checks: Vec<Line>,
}

impl Findings {
    pub fn of(listed: Vec<Finding>) -> Self {
        let mut findings = Self::default();
        for finding in listed {
            let grade = match finding.severity {
                Severity::Info => Grade::Ok,
                Severity::Warning => Grade::Warn,
                Severity::Error => Grade::Fail,
            };
            findings.push(grade, &finding.code, &finding.message, &finding.hint);
        }
        findings
    }

    pub fn push(&mut self, result: Grade, check: &str, finding: &str, hint: &str) {
        // Texts of other processes may contain line breaks and escape sequences.
        let [check, finding, hint] = [check, finding, hint].map(|text| text.replace(is_unprintable, " "));
        self.result = self.result.max(result);
        self.checks.push(Line {
            check,
            result,
            finding,
            hint: if result == Grade::Ok { String::new() } else { hint },
        });
    }

    /// Adds a finding whose text, if it is a failure, ends with the remedy.
    pub fn add(&mut self, check: &str, finding: Result<impl AsRef<str>, impl AsRef<str>>) {
        match finding {
            Ok(text) => self.push(Grade::Ok, check, text.as_ref(), ""),
            Err(text) => self.push(Grade::Fail, check, text.as_ref(), ""),
        }
    }

    /// Adds a line for each problem, or one that says `good` if there is none.
    pub fn expect_none(&mut self, check: &str, good: &str, problems: Vec<String>, grade: Grade, hint: &str) {
        if problems.is_empty() {
            self.push(Grade::Ok, check, good, "");
        }
        for problem in &problems {
            self.push(grade, check, problem, hint);
        }
    }

    pub fn failures(&self) -> impl Iterator<Item = &Line> {
        self.checks.iter().filter(|line| line.result == Grade::Fail)
    }

    #[must_use]
    pub fn text(&self, style: Style) -> String {
        let width = self.checks.iter().map(|line| line.check.len()).max().unwrap_or(0);
        let mut text = String::new();
        for Line {
            check,
            result,
            finding,
            hint,
        } in &self.checks
        {
            let (tone, result) = match result {
                Grade::Ok => (Tone::Plain, "ok"),
                Grade::Warn => (Tone::Doubtful, "warn"),
                Grade::Fail => (Tone::Bad, "fail"),
            };
            let row = fold(style, &format!("{result:4}  {check:width$}  "), finding);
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
pub const fn grade(fails: bool, warns: bool) -> Grade {
    if fails {
        Grade::Fail
    } else if warns {
        Grade::Warn
    } else {
        Grade::Ok
    }
}

fn junit_case(line: &Line) -> String {
    let check = xml_escaped(&line.check);
    let finding = xml_escaped(&line.finding);
    let hint = xml_escaped(&line.hint);
    let content = match line.result {
        Grade::Ok => format!("<system-out>{finding}</system-out>"),
        Grade::Warn => format!("<system-err>{finding}; {hint}</system-err>"),
        Grade::Fail => format!("<failure message=\"{finding}\">{hint}</failure>"),
    };
    format!("  <testcase classname=\"check\" name=\"{check}\">{content}</testcase>\n")
}
