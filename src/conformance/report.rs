//! The results of a run, also as JUnit XML.

use std::fmt::Write as _;
use std::time::Duration;

use pilothouse_domain::text::xml_escaped;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Pass,
    Fail,
    /// The case could not run.
    Skipped,
    /// The case does not apply to the router's protocol or transport.
    NotApplicable,
}

impl Outcome {
    /// The result as the table shows it.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pass => "pass",
            Self::Fail => "FAIL",
            Self::Skipped => "skipped",
            Self::NotApplicable => "not applicable",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum CaseFailure {
    Failed(String),
    Skipped(String),
}

pub(super) fn failed(why: impl Into<String>) -> CaseFailure {
    CaseFailure::Failed(why.into())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaseReport {
    /// Name of the case; `good-list` for the check that precedes all cases.
    pub case: &'static str,
    pub outcome: Outcome,
    pub expected: &'static str,
    /// What the router did, or why the case did not run.
    pub seen: String,
    pub took: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The id of the router. After `lie`, it holds the ids of all tested routers.
    pub router: String,
    /// The software version that the router reported.
    pub software: String,
    /// The protocol of the router, in words.
    pub speaks: &'static str,
    /// The cases in the order in which they ran.
    pub findings: Vec<CaseReport>,
}

impl Report {
    /// Whether no case failed.
    pub fn conforms(&self) -> bool {
        self.count(Outcome::Fail) == 0
    }

    pub fn count(&self, outcome: Outcome) -> usize {
        self.findings
            .iter()
            .filter(|finding| finding.outcome == outcome)
            .count()
    }

    pub fn junit(&self) -> String {
        let skipped = self.count(Outcome::Skipped) + self.count(Outcome::NotApplicable);
        let took: Duration = self.findings.iter().map(|finding| finding.took).sum();
        let mut xml = format!(
            "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<testsuite name=\"pilothouse conformance router {}\" tests=\"{}\" failures=\"{}\" errors=\"0\" skipped=\"{skipped}\" time=\"{:.3}\">\n",
            xml_escaped(&self.router),
            self.findings.len(),
            self.count(Outcome::Fail),
            took.as_secs_f64(),
        );
        for finding in &self.findings {
            let seen = xml_escaped(&finding.seen);
            let expected = xml_escaped(finding.expected);
            let content = match finding.outcome {
                Outcome::Pass => format!("<system-out>{seen}</system-out>"),
                Outcome::Fail => format!("<failure message=\"{seen}\">expected: {expected}; seen: {seen}</failure>"),
                Outcome::Skipped => format!("<skipped message=\"{seen}\"/>"),
                Outcome::NotApplicable => format!("<skipped message=\"not applicable: {seen}\"/>"),
            };
            let seconds = finding.took.as_secs_f64();
            // Writing to a string cannot fail.
            let _ = writeln!(
                xml,
                "  <testcase classname=\"conformance.router\" name=\"{}\" time=\"{seconds:.3}\">{content}</testcase>",
                finding.case
            );
        }
        xml + "</testsuite>\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_of_the_router_cannot_break_the_xml() {
        let finding = CaseReport {
            case: "empty-list",
            outcome: Outcome::Fail,
            expected: "refuses",
            seen: "Ack \"<&'>\" \u{0}".to_owned(),
            took: Duration::from_millis(1_500),
        };
        let passed = CaseReport {
            case: "silence",
            outcome: Outcome::Pass,
            ..finding.clone()
        };
        let report = Report {
            router: "<r>".to_owned(),
            software: String::new(),
            speaks: "protocol 2",
            findings: vec![finding, passed],
        };
        let xml = report.junit();
        assert!(!report.conforms());
        assert!(
            xml.contains("name=\"pilothouse conformance router &lt;r&gt;\" tests=\"2\" failures=\"1\""),
            "{xml}"
        );
        assert!(
            xml.contains(
                "name=\"empty-list\" time=\"1.500\"><failure message=\"Ack &quot;&lt;&amp;&apos;&gt;&quot; ?\">"
            ),
            "{xml}"
        );
        assert_eq!(xml.matches('<').count(), xml.matches('>').count());
    }
}
