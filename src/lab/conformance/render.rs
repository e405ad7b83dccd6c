//! Output of `conformance router` and `conformance liar`, with one row per test case.

use pilothouse_conformance::{Outcome, Report};
use pilothouse_console::output::console::{Style, Tone};
use pilothouse_console::output::table::{Table, facts};

pub(crate) fn table(report: &Report, style: Style) -> String {
    let mut findings = Table::new(&["CASE", "OUTCOME", "EXPECTED", "SEEN"]);
    for finding in &report.findings {
        let tone = match finding.outcome {
            Outcome::Fail => Tone::Bad,
            Outcome::Skipped => Tone::Doubtful,
            Outcome::Pass | Outcome::NotApplicable => Tone::Plain,
        };
        let cells = [finding.case, finding.outcome.as_str(), finding.expected, &finding.seen];
        findings.row(tone, cells.map(str::to_owned).into());
    }
    let counted = [Outcome::Pass, Outcome::Fail, Outcome::Skipped, Outcome::NotApplicable]
        .map(|outcome| format!("{} {}", report.count(outcome), outcome.as_str().to_lowercase()));
    let head = facts(
        style,
        &[
            ("router", format!("{} ({})", report.router, report.software)),
            ("speaks", report.speaks.to_owned()),
            ("cases", counted.join(", ")),
        ],
    );
    format!("{head}\n{}", findings.render(style))
}
