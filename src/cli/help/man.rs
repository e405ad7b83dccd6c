//! `man`: writes the manual pages.

use std::fs;
use std::path::Path;

use time::OffsetDateTime;

use super::render;
use pilothouse_console::output::console::Console;
use pilothouse_console::output::exit::ExitStatus;
use pilothouse_console::output::failure::Failure;

/// Writes the manual pages to a directory, and replaces older ones. `changed` is the date that the pages show, if any.
pub(crate) fn write(dir: &Path, changed: Option<OffsetDateTime>, console: Console) -> Result<ExitStatus, Failure> {
    let failed = |path: &Path, why| {
        Failure::from(anyhow::Error::new(why))
            .doing(format!("cannot write {}", path.display()))
            .hint("choose a writable directory with --dir")
    };
    fs::create_dir_all(dir).map_err(|why| failed(dir, why))?;
    let pages = render::pages(changed.map(OffsetDateTime::date));
    for page in &pages {
        let path = dir.join(&page.file);
        fs::write(&path, &page.text).map_err(|why| failed(&path, why))?;
    }
    console.note(&format!("wrote {} manual pages to {}", pages.len(), dir.display()));
    Ok(ExitStatus::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_older_pages_and_writes_the_given_date() {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("made/for/it");
        let dated = |seconds| OffsetDateTime::from_unix_timestamp(seconds).ok();
        for changed in [dated(0), dated(1_700_000_000)] {
            write(&dir, changed, Console::detect()).unwrap();
        }
        let page = fs::read_to_string(dir.join("pilothouse-man.1")).unwrap();
        assert!(page.contains(".TH PILOTHOUSE-MAN 1 2023-11-14 \"Pilothouse "), "{page}");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), render::pages(None).len());
    }

    #[test]
    fn failure_to_create_the_directory_names_it_with_a_hint() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("file");
        fs::write(&file, "").unwrap();
        let refused = write(&file.join("man"), None, Console::detect())
            .unwrap_err()
            .rendered(str::to_owned);
        assert!(
            refused.contains(&file.display().to_string()) && refused.contains("\nhint: "),
            "{refused}"
        );
    }
}
