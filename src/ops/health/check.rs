//! Readiness checks of a running process.

use std::fmt;
use std::sync::Arc;

/// A named check. It must answer from memory, without waiting or I/O.
#[derive(Clone)]
pub struct Check {
    /// Stable name, as `/readyz?verbose` shows it.
    pub name: &'static str,
    /// `Ok` if ready, else the reason as a sentence for an operator.
    pub run: Arc<dyn Fn() -> Result<(), String> + Send + Sync>,
}

impl Check {
    pub fn new(name: &'static str, run: impl Fn() -> Result<(), String> + Send + Sync + 'static) -> Self {
        Self {
            name,
            run: Arc::new(run),
        }
    }
}

impl fmt::Debug for Check {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Check")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Runs all checks. Returns whether all passed, and a report with one line per check.
pub fn report(checks: &[Check]) -> (bool, String) {
    let mut ready = true;
    let mut lines = String::new();
    for check in checks {
        match (check.run)() {
            Ok(()) => lines.push_str(&format!("[+] {} ok\n", check.name)),
            Err(reason) => {
                ready = false;
                lines.push_str(&format!("[-] {} failed: {reason}\n", check.name));
            }
        }
    }
    lines.push_str(if ready { "ready\n" } else { "not ready\n" });
    (ready, lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failed_check_makes_the_process_unready() {
        let checks = [
            Check::new("leader", || Ok(())),
            Check::new("disk", || Err("it is full".into())),
        ];
        let (ready, lines) = report(&checks);
        assert!(!ready);
        assert_eq!(lines, "[+] leader ok\n[-] disk failed: it is full\nnot ready\n");
    }

    #[test]
    fn a_process_without_failed_checks_is_ready() {
        assert_eq!(
            report(&[Check::new("leader", || Ok(()))]),
            (true, "[+] leader ok\nready\n".into())
        );
        assert!(report(&[]).0);
    }
}
