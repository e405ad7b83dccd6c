//! `pki show`: prints the content of certificates. It skips keys.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use time::OffsetDateTime;

use super::arguments::PkiShow;
use super::render::{CertificateView, Certificates, show as table};
use pilothouse_console::flags::Output;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;
use pilothouse_console::output::text::json;
use pilothouse_tls::authority::{describe, read_certificates};

/// Depth of `issued/ROLE-ID` in the directory of an authority.
const DEPTH_MAX: usize = 3;

pub(super) fn show(asked: &PkiShow, console: Console) -> Result<ExitStatus, Failure> {
    let mut files = Vec::new();
    if asked.path.is_dir() {
        collect(&asked.path, DEPTH_MAX, &mut files)?;
    } else {
        files.push(asked.path.clone());
    }
    let now = OffsetDateTime::from(SystemTime::now());
    let mut found = Certificates {
        certificates: Vec::new(),
    };
    for path in files {
        let text = read_certificates(&path).map_err(Failure::of)?;
        let described =
            describe(&text).map_err(|why| Failure::of(why).doing(format!("cannot read {}", path.display())))?;
        for certificate in described {
            let view = CertificateView::of(path.display().to_string(), certificate, now);
            found.certificates.push(view);
        }
    }
    if found.certificates.is_empty() {
        return Err(
            Failure::new(format!("{} contains no certificate", asked.path.display()))
                .hint("give a PEM certificate file, or a directory with .pem files"),
        );
    }
    console.data(&match asked.output.output {
        Output::Json => json(&found),
        Output::Table => table(&found, console.style()),
    })?;
    Ok(ExitStatus::Done)
}

/// Collects the `.pem` files except keys, sorted by path.
fn collect(dir: &Path, depth: usize, files: &mut Vec<PathBuf>) -> Result<(), Failure> {
    let mut paths =
        entries_of(dir).map_err(|why| Failure::from(why).doing(format!("cannot list {}", dir.display())))?;
    paths.sort();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if path.is_dir() && depth > 1 {
            collect(&path, depth - 1, files)?;
        } else if path.is_file() && name.ends_with(".pem") && !name.ends_with("key.pem") {
            files.push(path);
        }
    }
    Ok(())
}

fn entries_of(dir: &Path) -> std::io::Result<Vec<PathBuf>> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect()
}
