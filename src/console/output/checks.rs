//! Results of checks: one line each, as text, JSON or JUnit. The JSON field names are stable.

use super::console::{Style, Tone, paint};
use super::table::fold;
use super::text::{self, object};
use pilothouse_domain::text::xml_escaped;
use pilothouse_ops::events::Severity;
use pilothouse_ops::{Findings, Problem};

pub fn json(findings: &Findings) -> String {
    let mut checks = Vec::new();
    for problem in &findings.checks {
        checks.push(object! {
            check: &problem.code,
            result: result(problem.severity),
            finding: &problem.message,
            hint: &problem.hint,
        });
    }
    text::json(&object! { result: result(findings.worst()), checks: checks })
}

/// A severity as the result of a check.
const fn result(severity: Severity) -> &'static str {
    match severity {
        Severity::Info => "ok",
        Severity::Warning => "warn",
        Severity::Error => "fail",
    }
}

pub fn text(findings: &Findings, style: Style) -> String {
    let width = findings.checks.iter().map(|line| line.code.len()).max().unwrap_or(0);
    let mut text = String::new();
    for problem in &findings.checks {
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
pub fn junit(findings: &Findings) -> String {
    let tests = findings.checks.len();
    let failures = findings.failures().count();
    let cases: String = findings.checks.iter().map(junit_case).collect();
    format!("<testsuite name=\"pilothouse check\" tests=\"{tests}\" failures=\"{failures}\">\n{cases}</testsuite>\n")
}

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
